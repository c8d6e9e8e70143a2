//! The supervisor's own connection to a broker that it kills.

use std::net::SocketAddr;

use anyhow::Context as _;
use tokio::runtime::Runtime;

use super::deadline::{Deadline, POLL_INTERVAL, pause};
use crate::raw::route::{self, Role};
use crate::raw::{RawClient, group};

/// A connection and its runtime. After a kill, it reconnects on demand.
#[derive(Debug)]
pub struct Supervisor {
    /// The runtime that drives the connection.
    pub runtime: Runtime,
    /// The connection.
    pub client: Option<RawClient>,
}

impl Supervisor {
    /// Not connected yet.
    pub fn new() -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(Self {
            runtime,
            client: None,
        })
    }

    /// Fetches a group's committed offsets. Retries, because OffsetFetch fails briefly after a
    /// kill.
    ///
    /// # Errors
    /// If the request still fails at the deadline.
    pub fn committed(
        &mut self,
        address: SocketAddr,
        group: &str,
        topic: &str,
        partitions: usize,
        deadline: Deadline,
    ) -> anyhow::Result<Vec<i64>> {
        let partitions = i32::try_from(partitions)?;
        loop {
            let client = self.client.take();
            let is_reused = client.is_some();
            let fetched = self.runtime.block_on(async {
                let mut client = match client {
                    Some(client) => client,
                    None => route::connect(&address.to_string(), Role::Group(group)).await?,
                };
                let offsets = group::committed(&mut client, group, topic, partitions).await?;
                anyhow::Ok((client, offsets))
            });
            match fetched {
                Ok((client, offsets)) => {
                    self.client = Some(client);
                    return Ok(offsets);
                }
                // The connection may lead to the coordinator of another group.
                Err(_) if is_reused => {}
                Err(error) => deadline.check("committed offsets").context(error)?,
            }
            pause(POLL_INTERVAL);
        }
    }
}
