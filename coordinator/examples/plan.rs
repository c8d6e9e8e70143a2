//! Times the plan of a rebalance, after 200,000 partitions on fewer brokers have got 100.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a benchmark"
)]

use std::collections::BTreeMap;
use std::time::Instant;

use coordinator::service::cluster::Topic;
use coordinator::service::cluster::moves::{Load, Loads, MoveError, plan_in_racks};
use store_adapter::ids::{BrokerId, LogId, ShardId};
use uuid::Uuid;

fn main() -> Result<(), MoveError> {
    measure(&[])?;
    measure(&["a", "b", "c"])
}

fn measure(racks: &[&str]) -> Result<(), MoveError> {
    println!("{} racks", racks.len());
    for (shards, partitions) in [(1, 100), (200, 100), (200, 10_000), (400, 2)] {
        let (mut topics, mut loads) = (Vec::new(), Loads::new());
        for first in (0..200_000_u32).step_by(partitions as usize) {
            let topic = Uuid::from_u128(first.into());
            loads.extend((0..partitions).map(|partition| {
                let bytes = f64::from((first + partition).wrapping_mul(0x9e37_79b9) % 100_000);
                (
                    LogId { topic, partition },
                    Load {
                        bytes,
                        requests: 1.0,
                    },
                )
            }));
            let shards = (first..first + partitions)
                .map(|it| ShardId(it % shards))
                .collect();
            topics.push(Topic {
                id: topic,
                name: first.to_string().into(),
                shards,
                configs: BTreeMap::new(),
            });
        }
        let (owners, began) = (
            (0..400).map(|it| BrokerId(it / 4)).collect::<Vec<_>>(),
            Instant::now(),
        );
        let moves = plan_in_racks(
            topics,
            &owners,
            (0..100).map(BrokerId).collect(),
            racks,
            loads,
        )?
        .steps
        .len();
        println!(
            "{shards} shards, {partitions} partitions a topic: {moves} moves in {:.2?}",
            began.elapsed()
        );
    }
    Ok(())
}
