//! The final checks of transactions, without faults. Each has the same outcome on all partitions,
//! which matches its EndTxn response, and read_committed returns exactly the committed records.

use std::collections::{BTreeMap, BTreeSet};

use super::super::check::{Failure, Log, read_log};
use super::super::clients::{Client, Target};
use super::super::history::{RecordId, TopicPartition};
use super::super::net::Connection;
use super::inspect::inspect;
use super::reader::{check_group_offset, committed};
use super::{Intent, TXN_BIT, Txn, TxnLedger};

/// Maximum polls, 100 ms apart, while a transaction is incomplete.
pub(super) const TRIES: u32 = 600;

/// Checks every transaction of the run against the logs.
pub(crate) async fn check(
    client: &Client,
    ledger: &TxnLedger,
    target: &Target,
    ids: u32,
) -> Result<(), Failure> {
    let mut outcomes: BTreeMap<u32, bool> = BTreeMap::new();
    let mut found: BTreeSet<RecordId> = BTreeSet::new();
    for partition in 0..target.partitions {
        let tp = (target.id, partition);
        let connection = client.connect().await;
        let log = decided_log(client, &connection, tp).await?;
        let visible = replay(client, tp, &log, &mut outcomes, &mut found);
        found.extend(deleted_by_retention(client, tp, &log));
        let view = read_log(client, &connection, tp, 1).await?;
        let view = committed(&view.batches, &view.aborted);
        if view != visible {
            let message = format!(
                "{tp:?}: {} records are committed, {} are read",
                visible.len(),
                view.len()
            );
            client.history.violation(&message);
        }
    }
    check_against_ledger(client, ledger, &outcomes, &found);
    for id in 0..ids {
        check_offsets(client, ledger, target, id, &outcomes).await?;
    }
    inspect(client, ledger, target, ids).await
}

/// Reads the whole log once it has no open transaction.
async fn decided_log(
    client: &Client,
    connection: &Connection,
    tp: TopicPartition,
) -> Result<Log, Failure> {
    for _ in 0..TRIES {
        let log = read_log(client, connection, tp, 0).await?;
        if log.last_stable == log.high_watermark {
            return Ok(log);
        }
        client.pause(100, 100).await;
    }
    Err(format!("a transaction on {tp:?} is never finished"))
}

/// Replays a log, records each transaction's outcome, and returns the committed records.
fn replay(
    client: &Client,
    tp: TopicPartition,
    log: &Log,
    outcomes: &mut BTreeMap<u32, bool>,
    found: &mut BTreeSet<RecordId>,
) -> Vec<(i64, RecordId)> {
    let wrong = |message: String| client.history.violation(&format!("{tp:?}: {message}"));
    let mut open: BTreeMap<i64, (u32, Vec<(i64, RecordId)>)> = BTreeMap::new();
    let mut visible = Vec::new();
    let (mut ended, mut marked) = (BTreeSet::new(), BTreeSet::new());
    for batch in &log.batches {
        let (pid, base) = (batch.header.producer_id.0, batch.header.base_offset);
        if let Some(marker) = batch.marker {
            if !marked.insert((pid, marker.txn_seq)) {
                wrong(format!("the marker at {base} is there twice: {marker:?}"));
            }
            let Some((number, records)) = open.remove(&pid) else {
                continue;
            };
            ended.insert(number);
            if *outcomes.entry(number).or_insert(marker.commit) != marker.commit {
                wrong(format!("txn {number} is committed and aborted"));
            }
            if marker.commit {
                visible.extend(records);
            }
            continue;
        }
        for (offset, record) in (base..).zip(&batch.records) {
            let number = record.session & !TXN_BIT;
            let (of, records) = open.entry(pid).or_insert((number, Vec::new()));
            if *of != number || ended.contains(&number) || !batch.header.is_transactional() {
                wrong(format!("{record:?} at {offset} lies in txn {of} of {pid}"));
            }
            if records
                .last()
                .is_some_and(|(_, last)| last.sequence >= record.sequence)
            {
                wrong(format!("{record:?} at {offset} is out of order"));
            }
            if !found.insert(*record) {
                wrong(format!("{record:?} at {offset} is there twice"));
            }
            records.push((offset, *record));
        }
    }
    if let Some((pid, (number, _))) = open.first_key_value() {
        wrong(format!(
            "txn {number} of {pid} is open, and nothing waits for it"
        ));
    }
    visible.sort_unstable();
    visible
}

/// Records that were seen below the current log start offset.
fn deleted_by_retention(client: &Client, tp: TopicPartition, log: &Log) -> Vec<RecordId> {
    let (seen, _) = client.history.known(tp);
    let below = seen.range(..log.start);
    below.map(|(_, record)| *record).collect()
}

fn check_against_ledger(
    client: &Client,
    ledger: &TxnLedger,
    outcomes: &BTreeMap<u32, bool>,
    found: &BTreeSet<RecordId>,
) {
    for number in 1.. {
        let Some(txn) = ledger.get(number) else {
            return;
        };
        let outcome = outcomes.get(&number).copied();
        let right = match (txn.intent, outcome) {
            (Intent::Commit, Some(false)) => !txn.end_acked,
            (_, Some(true)) => txn.intent == Intent::Commit && !txn.end_rejected,
            (_, _) => true,
        };
        let committed = outcome == Some(true) || (txn.intent == Intent::Commit && txn.end_acked);
        let lost = txn.acked.iter().find(|record| !found.contains(record));
        if !right || (committed && lost.is_some()) {
            let message = format!("txn {number} came to {outcome:?}, lost {lost:?}: {txn:?}");
            client.history.violation(&message);
        }
    }
}

/// Checks that a group's offset is that of the ID's last transaction that committed one.
async fn check_offsets(
    client: &Client,
    ledger: &TxnLedger,
    target: &Target,
    id: u32,
    outcomes: &BTreeMap<u32, bool>,
) -> Result<(), Failure> {
    let is_committed = |(number, txn): &(u32, Txn)| {
        let known = txn.intent == Intent::Commit && txn.end_acked && !txn.end_rejected;
        txn.id == id && txn.offset_acked && (known || outcomes.get(number) == Some(&true))
    };
    let all = (1..).map_while(|number| Some((number, ledger.get(number)?)));
    let least = all
        .filter(is_committed)
        .last()
        .map_or(-1, |(n, _)| i64::from(n));
    for _ in 0..TRIES {
        let connection = client.connect().await;
        if check_group_offset(client, ledger, &connection, target, id, least).await == Some(true) {
            return Ok(());
        }
        if client.history.failed() {
            return Ok(());
        }
        client.pause(100, 100).await;
    }
    Err(format!("the offsets of {id} are never decided"))
}
