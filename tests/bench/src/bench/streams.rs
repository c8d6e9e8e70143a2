//! Streams groups: Kafka Streams with both protocols, and the assignment of many tasks.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use blackbox::wallclock::now;
use coordinator::machine::group::Now;
use coordinator::machine::group::consumer::streams::{
    InternalTopic, StreamsHeartbeat, Subtopology, Topology,
};
use coordinator::machine::group::consumer::{CallContext, ConsumerConfig, ConsumerGroup};

use super::client::Client;
use super::consumers::{Figures, NumberedTopics};
use super::subject::{Running, Subject};
use super::table::Table;
use super::{Args, driver};

pub(super) fn measure(args: &Args) -> Result<String> {
    let mut figures = Figures::new();
    for processes in [2, 250, 1000] {
        assignment(&mut figures, processes)?;
    }
    let dir = (args.dir.as_ref()).map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    for subject in [Subject::Fencepost, Subject::Kafka] {
        let broker = Running::start(subject, dir.path())?;
        let client = Client::new(broker.address())?;
        for topic in ["small", "large", "idle"] {
            client.create_topic(topic, 4)?;
        }
        let sizes = if args.quick {
            ["1", "4000"]
        } else {
            ["3", "600000"]
        };
        let mut command = driver::java("StreamsBench")?;
        let state = format!("-Djava.io.tmpdir={}", dir.path().display());
        command.env("JAVA_TOOL_OPTIONS", state);
        let output = command.arg(broker.address()).args(sizes).output();
        let output = output.context("java")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{errors}");
        let printed = String::from_utf8(output.stdout)?;
        for (label, value) in printed.lines().filter_map(|it| it.split_once('\t')) {
            let key = format!("{label}, {}", subject.label());
            figures.entry(key).or_default().push(value.parse()?);
        }
    }
    let mut table = Table::default();
    for (label, values) in figures {
        table.add(&label, values)?;
    }
    table.finish(dir.path())
}

/// Times the heartbeats that assign 10,000 tasks, each with two standbys, to 1,000 members.
fn assignment(figures: &mut Figures, processes: usize) -> Result<()> {
    const MEMBERS: usize = 1000;
    let subtopologies = (0..100).map(|number| Subtopology {
        id: number.to_string().into(),
        sources: vec![number.to_string().into()],
        changelogs: vec![InternalTopic {
            name: (100 + number).to_string().into(),
            ..InternalTopic::default()
        }],
        ..Subtopology::default()
    });
    let topology = Arc::new(Topology::new(0, subtopologies.collect())?);
    let mut config = ConsumerConfig::default();
    config.streams.numbers[3].0 = 2;
    let at = |mono_ms| Now {
        mono_ms,
        wall_ms: 0,
    };
    let join = |group: &mut ConsumerGroup, number: usize, mono_ms| {
        let mut request = StreamsHeartbeat {
            topology: Some(topology.clone()),
            process_id: Some((number % processes).to_string().into()),
            ..StreamsHeartbeat::default()
        };
        request.member.member_id = format!("member-{number}").into();
        let began = now();
        let context = &mut CallContext::new(&config, &NumberedTopics, at(mono_ms));
        group.streams_heartbeat(&request, context)?;
        anyhow::Ok((now() - began).as_secs_f64() * 1e3)
    };
    let mut waiting = ConsumerGroup::with_topology(topology.clone(), at(0));
    for number in 0..MEMBERS - 1 {
        join(&mut waiting, number, 0)?;
    }
    for _ in 0..5 {
        let mut group = waiting.clone();
        for (step, label) in [(1, "all joined"), (2, "one more joins")] {
            let ms = join(&mut group, MEMBERS - 2 + step, 4000 * step as u64)?;
            let key = format!("assignment: {processes} processes, {label}, ms");
            figures.entry(key).or_default().push(ms);
        }
        // An active task is two claims, and a standby one.
        let claims = group.roster().members.values().map(|it| it.target.len());
        let expected = 10_000 * (2 + (processes - 1).min(2));
        ensure!(claims.sum::<usize>() == expected, "tasks are missing");
    }
    Ok(())
}
