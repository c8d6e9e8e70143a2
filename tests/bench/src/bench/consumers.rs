//! The consumer protocol: rebalances with Java consumers, and what large groups cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use coordinator::machine::group::Now;
use coordinator::machine::group::consumer::{
    Assignor, CallContext, ConsumerConfig, ConsumerGroup, Heartbeat, Revision, Topics,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, IncrementalAlterConfigsRequest,
};
use uuid::Uuid;

use super::client::Client;
use super::subject::{Running, Subject};
use super::table::Table;
use super::{Args, driver};
use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::now;

const RUNS: usize = 5;

pub(super) type Figures = BTreeMap<String, Vec<f64>>;

pub(super) fn measure(args: &Args) -> Result<String> {
    let mut figures = Figures::new();
    for members in [1_000, 10_000] {
        for (assignor, is_mixed) in [
            (Assignor::Uniform, false),
            (Assignor::Uniform, true),
            (Assignor::Range, false),
        ] {
            assignment(&mut figures, members, assignor, is_mixed)?;
        }
    }
    let dir = (args.dir.as_ref()).map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for subject in [Subject::Fencepost, Subject::Kafka] {
        let keys = [("group.consumer.min.heartbeat.interval.ms", "20")];
        let broker = Running::with(subject, dir.path(), &keys)?;
        let (address, name) = (broker.address(), subject.label());
        Client::new(address.clone())?.create_topic("t", 12)?;
        runtime.block_on(shorten_intervals(&address, "warm-up"))?;
        let (warm_up, rounds) = if args.quick { (2, 1) } else { (300, 11) };
        rebalances(&address, "warm-up", warm_up, 20)?;
        for line in rebalances(&address, "measured", rounds, 5000)?.lines() {
            let [change, settled, gap] = *line.split(' ').collect::<Vec<_>>() else {
                continue;
            };
            for (label, ms) in [
                ("until settled", settled),
                ("longest gap where nothing moved", gap),
            ] {
                let key = format!("{change}: {label}, {name}, ms");
                figures.entry(key).or_default().push(ms.parse()?);
            }
        }
        for members in [1, 1000] {
            let key = format!("offset commit in a group of {members}, {name}, ms");
            figures.insert(key, runtime.block_on(commits(&address, members))?);
        }
    }
    figures.retain(|key, _| !key.starts_with("quiet: until"));
    let mut table = Table::default();
    for (label, values) in figures {
        table.add(&label, values)?;
    }
    table.finish(dir.path())
}

/// Topics named by number, with 100 partitions each.
pub(super) struct NumberedTopics;

impl Topics for NumberedTopics {
    fn revision(&self) -> Revision {
        (0, 0)
    }

    fn find(&self, name: &str) -> Option<(Uuid, u32)> {
        Some((Uuid::from_u128(name.parse().ok()?), 100))
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        Some(id.as_u128().to_string().into())
    }
}

/// Times the heartbeats that compute the target assignment, with ten partitions per member. With
/// `is_mixed` there are ten subscriptions, each omitting a different tenth of the topics.
fn assignment(
    figures: &mut Figures,
    members: usize,
    assignor: Assignor,
    is_mixed: bool,
) -> Result<()> {
    let config = ConsumerConfig::default();
    let join = |group: &mut ConsumerGroup, number: usize, mono_ms| {
        let topics = (0..members / 10).filter(|it| !is_mixed || it % 10 != number % 10);
        let mut request = Heartbeat::default();
        request.member_id = format!("member-{number}").into();
        request.names = Some(topics.map(|it| it.to_string().into()).collect());
        request.assignor = Some(assignor);
        let (mut turn, began) = (
            CallContext::new(
                &config,
                &NumberedTopics,
                Now {
                    mono_ms,
                    wall_ms: 0,
                },
            ),
            now(),
        );
        group.heartbeat(&request, &mut turn)?;
        anyhow::Ok((now() - began).as_secs_f64() * 1e3)
    };
    let mut waiting = ConsumerGroup::new(Now {
        mono_ms: 0,
        wall_ms: 0,
    });
    for number in 0..members - 1 {
        join(&mut waiting, number, 0)?;
    }
    for _ in 0..RUNS {
        let mut group = waiting.clone();
        for (step, label) in [(1, "all joined"), (2, "one more joins")] {
            let ms = join(&mut group, members - 2 + step, 1000 * step as u64)?;
            let (kind, name) = (if is_mixed { "mixed" } else { "equal" }, assignor.name());
            let key = format!("assignment: {members} members, {name}, {kind}, {label}, ms");
            figures.entry(key).or_default().push(ms);
        }
        let targets = group.roster().members.values().map(|it| it.target.len());
        ensure!(
            targets.sum::<usize>() == members * 10,
            "partitions are missing"
        );
    }
    Ok(())
}

/// Lets a group rebalance many times a second.
async fn shorten_intervals(address: &str, group: &'static str) -> Result<()> {
    let configs = [
        ("consumer.heartbeat.interval.ms", "20"),
        ("consumer.assignment.interval.ms", "0"),
    ];
    let configs = configs.map(|(name, value)| {
        AlterableConfig::default()
            .with_name(name.into())
            .with_value(Some(value.into()))
    });
    let resource = AlterConfigsResource::default().with_resource_type(32);
    let resource = resource
        .with_resource_name(group.into())
        .with_configs(configs.into());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = RawClient::connect(address).await?.call(&request, 1).await?;
    ops::check(response.responses[0].error_code, "IncrementalAlterConfigs")
}

fn rebalances(address: &str, group: &str, rounds: u32, pause_ms: u32) -> Result<String> {
    let mut command = driver::java("Rebalances")?;
    command.args([
        address,
        "t",
        group,
        &rounds.to_string(),
        &pause_ms.to_string(),
    ]);
    let output = command.output().context("java")?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The latencies of sequential offset commits by one member, in ms.
async fn commits(address: &str, members: u32) -> Result<Vec<f64>> {
    let (mut client, name) = (RawClient::connect(address).await?, format!("of-{members}"));
    let mut last = (String::new(), 0);
    for number in 0..members {
        let id = format!("{number:022}");
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(name.clone().into()))
            .with_member_id(id.clone().into())
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![ops::topic_name("t")]))
            .with_topic_partitions(Some(Vec::new()));
        let joined = client.call(&join, 1).await?;
        ops::check(joined.error_code, "ConsumerGroupHeartbeat")?;
        last = (id, joined.member_epoch);
    }
    let mut times = Vec::new();
    for offset in 0..1000 {
        let (request, began) = (
            group::commit_request(&name, (&last.0, last.1), "t", &[(0, offset)]),
            now(),
        );
        let response = client.call(&request, 9).await?;
        times.push((now() - began).as_secs_f64() * 1e3);
        ops::check(response.topics[0].partitions[0].error_code, "OffsetCommit")?;
    }
    Ok(times)
}
