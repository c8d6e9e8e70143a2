//! Readers of `__consumer_offsets` agree with OffsetFetch after each of three brokers was killed.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use blackbox::cluster::Cluster;
use blackbox::flights::child::{ChildProcess, Streams, java};
use blackbox::gatewayproc::GatewayOptions;
use blackbox::process::cache_dir;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::{await_eq, wait_until};
use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use serde_json::Value;

/// The offset of partition 0, by group.
type Table = BTreeMap<String, i64>;
/// A group, and its offset unless that is deleted.
type Parse = fn(&str) -> Option<(String, Option<i64>)>;

fn parse_sarama(line: &str) -> Option<(String, Option<i64>)> {
    let mut words = line.split(' ');
    Some((
        words.next()?.to_owned(),
        words.nth(1).and_then(|it| it.parse().ok()),
    ))
}

fn parse_formatter(line: &str) -> Option<(String, Option<i64>)> {
    let record: Value = serde_json::from_str(line).ok()?;
    let group = record["key"]["data"]["group"].as_str()?;
    Some((group.to_owned(), record["value"]["data"]["offset"].as_i64()))
}

/// Fails if a group's offset goes back.
fn table(path: &Path, parse: Parse) -> Table {
    let mut table = Table::new();
    // The formatter ends its records without a line break.
    let text = std::fs::read_to_string(path).unwrap().replace("}{", "}\n{");
    for (group, offset) in text.lines().filter_map(parse) {
        match offset {
            Some(offset) => assert!(table.insert(group, offset) <= Some(offset)),
            None => drop(table.remove(&group)),
        }
    }
    table
}

async fn commit(cluster: &Cluster, name: &str, offset: i64) -> Result<RawClient> {
    let mut client = route::connect(&cluster.bootstrap(), Role::Group(name)).await?;
    group::commit(&mut client, name, ("", -1), "t", &[(0, offset)]).await?;
    anyhow::ensure!(group::committed(&mut client, name, "t", 1).await? == [offset]);
    Ok(client)
}

#[tokio::test]
#[ignore = "stage cluster: needs real clients"]
async fn kafkas_formatter_and_sarama_follow_the_offsets_through_kills() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::start(&dir.path().join("data"), |_| GatewayOptions {
        overrides: vec!["offsets.topic.enable=true".to_owned()],
        ..GatewayOptions::default()
    })?;
    ops::create_topic(
        &mut RawClient::connect(cluster.bootstrap()).await?,
        "t",
        1,
        &[],
    )
    .await?;
    let brokers: Vec<_> = cluster
        .running()
        .map(blackbox::gatewayproc::Gateway::address)
        .collect();
    let mut sarama = Command::new(cache_dir().join("clients/bin/go-timestamps"));
    sarama.args(["offsets", &brokers.join(",")]);
    let mut readers: Vec<(&str, Command, Parse)> = vec![("sarama", sarama, parse_sarama)];
    for protocol in ["classic", "consumer"] {
        let mut console = java("org.apache.kafka.tools.consumer.ConsoleConsumer")?;
        console.args([
            "--bootstrap-server",
            &brokers.join(","),
            "--topic",
            "__consumer_offsets",
        ]);
        console.args([
            "--formatter",
            "org.apache.kafka.tools.consumer.OffsetsMessageFormatter",
        ]);
        console.args([
            "--from-beginning",
            "--command-property",
            &format!("group.protocol={protocol}"),
        ]);
        readers.push((protocol, console, parse_formatter));
    }
    let readers = readers.into_iter().map(|(name, command, parse)| {
        let path = dir.path().join(format!("{name}.out"));
        let streams = Streams::StdinPipedStdoutToFile(path.clone());
        Ok((
            ChildProcess::start(name, command, streams, dir.path())?,
            path,
            parse,
        ))
    });
    let readers: Vec<_> = readers.collect::<Result<_>>()?;
    let mut expected = Table::new();
    for round in 0..4_u8 {
        for name in (0..40).map(|it| format!("g{it}")) {
            let offset = i64::from(round);
            wait_until("a commit", async || {
                commit(&cluster, &name, offset).await.is_ok()
            })
            .await;
            expected.insert(name, offset);
        }
        if round < 3 {
            cluster.kill(round.into())?;
            cluster.await_takeover()?;
            cluster.heal()?;
            continue;
        }
        cluster.await_balance()?;
    }
    for is_deleted in [false, true] {
        if is_deleted {
            let request =
                DeleteGroupsRequest::default().with_groups_names(vec![GroupId("g0".into())]);
            let deleted = commit(&cluster, "g0", 3).await?.call(&request, 2).await?;
            ops::check(deleted.results[0].error_code, "DeleteGroups")?;
            expected.remove("g0");
        }
        for (_, path, parse) in &readers {
            await_eq(async || table(path, *parse), expected.clone()).await;
        }
    }
    Ok(())
}
