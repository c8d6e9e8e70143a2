//! Mount options and idle traffic on the kernel's NFS client. The fault runs are in `pipes`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::hosts::{Hosts, nfs};
use blackbox::wallclock::{eventually, now, pause};

/// With the options of docs/cluster.md.
pub(crate) const VERSION_4: Hosts = Hosts::Nfs("vers=4.2,hard,lookupcache=none");
pub(crate) const VERSION_3: Hosts = Hosts::Nfs("vers=3,hard,lookupcache=none");
/// The time over which requests are counted.
const IDLE_WINDOW: Duration = Duration::from_secs(10);

fn options(hosts: Hosts, id: usize) -> GatewayOptions {
    let mut options = GatewayOptions::default();
    hosts.place(id, &mut options);
    options
}

/// Runs the command, checks its exit code, and returns both of its outputs.
fn expect_exit(command: &mut Command, code: i32) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code),
        "{command:?}: {}\n{text}",
        output.status
    );
    Ok(text)
}

fn volume_check(code: i32) -> Result<String> {
    let mut check = Command::new(binary()?);
    check
        .args(["volume", "check", "--data-dir"])
        .arg(nfs::mount(0));
    expect_exit(check.arg("--other-mount").arg(nfs::mount(1)), code)
}

/// Repeated, because a result may depend on the tick of the server's timestamps.
fn volume_check_passes(_: &Path) -> Result<()> {
    (0..5).try_for_each(|_| volume_check(0).map(drop))
}

#[test]
#[ignore = "stage hosts: needs root"]
fn volume_check_passes_on_version_4() -> Result<()> {
    VERSION_4.enter(volume_check_passes)
}

#[test]
#[ignore = "stage hosts: needs root"]
fn volume_check_passes_on_version_3() -> Result<()> {
    VERSION_3.enter(volume_check_passes)
}

fn cached_lookups_are_rejected(hosts: Hosts) -> Result<()> {
    hosts.enter(|dir| {
        let report = volume_check(1)?;
        ensure!(report.contains("lookupcache=none"), "{report}");

        let allow = "volume.allow.unsafe.mount=true";
        let [mut first, mut second] = [0, 1].map(|id| options(hosts, id));
        first.overrides.push(allow.to_owned());
        let running = Gateway::start(&dir.join("first"), &first)?;
        second.args = vec!["--broker-id=1".to_owned()];
        let mut join = Command::new("timeout");
        join.arg("60")
            .arg(binary()?)
            .arg("serve")
            .args(&second.args);
        join.arg("--data-dir").args(&second.mount);
        join.args([
            "--override=listeners=PLAINTEXT://127.0.0.1:0",
            "--admin-listen=127.0.0.1:0",
        ]);
        let log = expect_exit(&mut join, 1)?;
        let error = log.lines().last().unwrap_or_default();
        ensure!(error.contains("lookupcache=none"), "{log}");

        second.overrides.push(allow.to_owned());
        let second = Gateway::start(&dir.join("second"), &second)?;
        let cluster = blackbox::http::get(&second.admin_address(), "/api/v1/cluster")?.json();
        ensure!(cluster["members"][1]["broker"] == 1, "{cluster}");

        first.args = vec!["--broker-id=2".to_owned()];
        let neighbor = Gateway::start(&dir.join("third"), &first)?;
        for (broker, warns) in [(running, false), (second, false), (neighbor, true)] {
            let log = broker.log()?;
            ensure!(
                log.contains("another broker uses this NFS mount") == warns,
                "{log}"
            );
        }
        Ok(())
    })
}

#[test]
#[ignore = "stage hosts: needs root"]
fn cached_lookups_are_rejected_on_version_4() -> Result<()> {
    cached_lookups_are_rejected(Hosts::Nfs("vers=4.2,hard"))
}

#[test]
#[ignore = "stage hosts: needs root"]
fn cached_lookups_are_rejected_on_version_3() -> Result<()> {
    cached_lookups_are_rejected(Hosts::Nfs("vers=3,hard"))
}

/// Timers cause these requests, so a slow machine does not raise the rate.
fn idle_brokers_send_few_requests(hosts: Hosts) -> Result<()> {
    hosts.enter(|dir| {
        let cluster = Cluster::start(&dir.join("data"), |id| options(hosts, id))?;
        cluster.brokers[0].command("topic create idle --partitions 12", "")?;
        cluster.await_balance()?;
        // Marker queues and fence logs are polled once they exist.
        let records = (0..48)
            .map(|key| key.to_string() + ":value\n")
            .collect::<String>();
        for id in ["a", "b", "c", "d", "a", "b", "c", "d"] {
            cluster.brokers[0].command(&format!("produce idle -K : --txn {id}"), &records)?;
        }
        let measure = || {
            let (start, before) = (now(), nfs::requests()?);
            pause(IDLE_WINDOW);
            anyhow::Ok(f64::from(nfs::requests()? - before) / (now() - start).as_secs_f64())
        };
        let (settling, idle) = (measure()?, measure()?);
        println!("three idle brokers send {idle:.0} requests a second ({settling:.0} at first)");
        ensure!(
            idle > 0.0 && idle < 100.0,
            "the limit is 100 requests a second"
        );
        cluster.ensure_no_corruption()
    })
}

#[test]
#[ignore = "stage hosts: needs root"]
fn idle_brokers_send_few_requests_on_version_4() -> Result<()> {
    idle_brokers_send_few_requests(VERSION_4)
}

#[test]
#[ignore = "stage hosts: needs root"]
fn idle_brokers_send_few_requests_on_version_3() -> Result<()> {
    idle_brokers_send_few_requests(VERSION_3)
}

#[test]
#[ignore = "stage hosts: needs root"]
fn a_deleted_topic_leaves_no_directory_and_no_descriptor() -> Result<()> {
    VERSION_4.enter(|dir| {
        let mut broker = Gateway::start(&dir.join("data"), &options(VERSION_4, 0))?;
        broker.command("produce t", "a\n")?;
        let topic = nfs::mount(1).join("data/t");
        ensure!(topic.exists());
        broker.command("topic delete t", "")?;
        eventually("the topic is gone", || !topic.exists());
        for entry in std::fs::read_dir(format!("/proc/{}/fd", broker.process().child().id()))? {
            let path = std::fs::read_link(entry?.path()).unwrap_or_default();
            ensure!(
                !path.to_string_lossy().contains("/r-"),
                "{} is open",
                path.display()
            );
        }
        Ok(())
    })
}
