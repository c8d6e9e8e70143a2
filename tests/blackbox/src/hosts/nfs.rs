//! The NFS server and the three clients of `scripts/test/hosts/with-nfs.sh`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::gatewayproc::GatewayOptions;
use crate::process::output;
use crate::wallclock::{now, pause};

/// Longer than `broker.session.timeout.ms`.
const SERVER_OUTAGE: Duration = Duration::from_secs(5);

pub(super) const FAULTS: [Fault; 3] = [Fault::DeadHost, Fault::CutNetwork, Fault::ServerRestart];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A broker dies, and its host neither closes its files nor returns its delegations.
    DeadHost,
    /// A broker loses the server, while Kafka clients and the other brokers still reach it.
    CutNetwork,
    ServerRestart,
}

impl Fault {
    pub(super) fn inject(self, id: usize, cluster: &mut Cluster) -> Result<()> {
        if self == Self::ServerRestart {
            control("stop")?;
            pause(SERVER_OUTAGE);
            return control("start").map(drop);
        }
        control(&format!("cut {id}"))?;
        let start = now();
        cluster.mark_down(id);
        if self == Self::DeadHost {
            // It may not finish exiting until it reaches the server again.
            cluster.brokers[id].process().signal(Signal::KILL)?;
        }
        let takeover = cluster.await_takeover().map(|()| now() - start);
        control(&format!("heal {id}"))?;
        let takeover = takeover.with_context(|| format!("{self:?} of broker {id}"))?;
        println!("{self:?} of broker {id}: the takeover took {takeover:.1?}");
        if self == Self::DeadHost {
            cluster.brokers[id].process().kill()?;
        }
        cluster.heal()
    }
}

/// Where a client has mounted the export.
pub fn mount(client: usize) -> PathBuf {
    variable("MOUNTS").split(' ').nth(client).unwrap().into()
}

/// The number of requests that the server has received.
pub fn requests() -> Result<u32> {
    Ok(control("ops")?.trim().parse()?)
}

pub(super) fn place(id: usize, options: &mut GatewayOptions) {
    options.mount = Some(mount(id).join("data"));
    let index = format!("index.dir={}/index-{id}", variable("LOCAL"));
    options.overrides.push(index);
}

fn control(arguments: &str) -> Result<String> {
    output(Command::new(variable("FS_CONTROL")).args(arguments.split(' ')))
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is set only under with-nfs.sh"))
}
