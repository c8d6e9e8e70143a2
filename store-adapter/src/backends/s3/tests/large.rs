//! A shard with many objects, on a server that keeps one flag for each and generates its listings.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::future::ready;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use object_store::GetRange;
use parking_lot::Mutex;

use super::super::S3;
use super::super::format::{Index, Log, ObjectId};
use super::super::objects::{Objects, PAGE_KEYS, Page};
use super::{SHARD, claim, config};
use crate::ids::LogId;
use crate::remote::{Change, Engine as _, GroupCommit, LogMetadata};
use crate::runtime::Env;
use crate::store::StoreFuture;

/// Each object has one run, with this size and this many records.
const RUN_BYTES: usize = 256 << 10;
const RECORDS: usize = 256;

#[derive(Debug, Default)]
struct Stored {
    /// Whether the object of each sequence number exists.
    log: Vec<bool>,
    /// The checkpoint that the test starts from. Later ones keep only their names.
    first: Bytes,
    checkpoints: Vec<String>,
    checkpoint_bytes: usize,
    requests: BTreeMap<&'static str, usize>,
}

#[derive(Debug)]
struct Server(Mutex<Stored>);

fn sequence(name: &str) -> Option<usize> {
    name.strip_prefix("shard-0/log/")?.parse().ok()
}

impl Server {
    fn request<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl FnOnce(&mut Stored) -> T,
    ) -> StoreFuture<'_, T> {
        let mut stored = self.0.lock();
        *stored.requests.entry(operation).or_default() += 1;
        Box::pin(ready(Ok(work(&mut stored))))
    }

    fn count(&self) -> usize {
        self.0.lock().log.iter().filter(|it| **it).count()
    }
}

impl Objects for Server {
    fn put(&self, name: String, _: Bytes) -> StoreFuture<'_, ()> {
        panic!("{name} was upgraded without the brokers' consent")
    }

    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool> {
        self.request("put", |stored| {
            if let Some(sequence) = sequence(&name) {
                assert_eq!(sequence, stored.log.len());
                stored.log.push(true);
            } else {
                let name = name.strip_prefix("shard-0/checkpoint/").unwrap();
                stored.checkpoints.push(name.to_owned());
                stored.checkpoint_bytes = stored.checkpoint_bytes.max(bytes.len());
            }
            true
        })
    }

    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>> {
        self.request("get", |stored| {
            if name == "format.json" {
                return Some(r#"{"version":1}"#.into());
            }
            let range = range.as_range(stored.first.len() as u64).unwrap();
            let start = usize::try_from(range.start).unwrap();
            // Move the buffer to the broker, as if it had downloaded the object.
            Some(match start {
                0 => std::mem::take(&mut stored.first),
                _ => Bytes::copy_from_slice(&stored.first[start..]),
            })
        })
    }

    fn list(&self, dir: String, after: String, token: Option<String>) -> StoreFuture<'_, Page> {
        self.request("list", |stored| {
            let from = token.unwrap_or(after).parse().map_or(0, |it: usize| it + 1);
            let existing = (from..stored.log.len()).filter(|it| stored.log[*it]);
            let name = |sequence| ObjectId(sequence as u64, 0).name();
            let names = match &*dir {
                "shard-0/log" => existing.take(PAGE_KEYS).map(name).collect(),
                "shard-0/checkpoint" => stored.checkpoints.clone(),
                _ => Vec::new(),
            };
            let next = names.get(PAGE_KEYS - 1).cloned();
            let sizes = Vec::new();
            Page { names, sizes, next }
        })
    }

    fn dirs(&self) -> StoreFuture<'_, Vec<String>> {
        self.request("list", |_| vec!["shard-0".to_owned()])
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.request("delete", |stored| {
            assert!((1..=PAGE_KEYS).contains(&names.len()));
            for name in names {
                match sequence(&name) {
                    Some(sequence) => stored.log[sequence] = false,
                    None => stored.checkpoints.retain(|it| !name.ends_with(it)),
                }
            }
        })
    }
}

fn head(start: usize, end: usize) -> LogMetadata {
    let id = LogId {
        topic: uuid::Uuid::nil(),
        partition: 0,
    };
    let mut head = LogMetadata::new(1, id, "t".to_owned());
    [head.bounds.start, head.bounds.end] =
        [start, end].map(|it| (it * RECORDS).try_into().unwrap());
    head
}

/// A checkpoint that refers to these commits. It is built as text, which is fast in debug builds.
fn checkpoint(rounds: std::ops::Range<usize>) -> Bytes {
    let index = Index {
        logs: vec![Log::new(&head(rounds.start, rounds.end))],
        claims: vec![1],
        ..Index::default()
    };
    let empty = serde_json::to_string(&index).unwrap();
    let (before, _) = empty.split_once(r#""parts":[]"#).unwrap();
    let mut json = before.to_owned();
    let mut array = |before: &str, step, element: &dyn Fn(usize) -> String| {
        json += before;
        for round in rounds.clone().step_by(step) {
            write!(json, "{},", element(round)).unwrap();
        }
        json.pop();
    };
    array(r#""parts":["#, 16, &|round| {
        let (base, last) = (round * RECORDS, (round + 16) * RECORDS - 1);
        format!("[{base},{last},{},1700000000000]", 16 * RUN_BYTES)
    });
    array(r#"],"runs":["#, 1, &|round| {
        let (first, last) = (round * RECORDS, (round + 1) * RECORDS - 1);
        format!("[{first},{last},{RUN_BYTES},[{round},0],0,{RUN_BYTES},4000000000]")
    });
    array(r#"]}],"claims":[1],"objects":["#, 1, &|round| {
        format!("[[{round},0],{RUN_BYTES}]")
    });
    let mut bytes = (json + "]}").into_bytes();
    let (len, crc) = (bytes.len().try_into().unwrap(), crc32c::crc32c(&bytes));
    bytes.put_u32(len);
    bytes.put_u32(crc);
    bytes.into()
}

/// A memory figure of this process from `/proc/self/status`, in bytes.
fn memory(name: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut words = status.split_whitespace().skip_while(|it| *it != name);
    words.nth(1).unwrap().parse::<usize>().unwrap() << 10
}

/// Restarts a shard with `live` objects and a tenth as many orphans, and then trims half of it.
/// `loaded` runs when the first checkpoint is stored.
async fn restarts_and_frees_space(live: usize, loaded: impl FnOnce()) {
    let (start, end) = (2 + live / 10, 2 + live / 10 + live);
    let server = Arc::new(Server(Mutex::new(Stored {
        log: (0..end).map(|sequence| sequence > 0).collect(),
        first: checkpoint(start..end),
        checkpoints: vec![ObjectId(end as u64 - 1, 1).name()],
        ..Stored::default()
    })));
    let config = config("s3://bucket?endpoint=http://127.0.0.1:1").unwrap();
    let (engine, claim) = (
        S3::with_objects(Env::real(), &config, server.clone()),
        claim(1, 1),
    );
    let (round, logs) = engine.claim(claim).await.unwrap();
    assert_eq!(logs[0].0, head(start, end));
    println!("requests of the claim: {:?}", server.0.lock().requests);

    // One sweep searches one page, whose first object is a claim.
    let before = server.count();
    assert!(engine.sweep(SHARD).await.unwrap());
    assert_eq!(server.count(), before + 1 - PAGE_KEYS);
    loaded();

    // Garbage is deleted without waiting for the orphan search to finish.
    let middle = start + live / 2;
    let changes = vec![Change {
        head: head(middle, end),
        cleared: None,
        rows: Vec::new(),
        parts: Vec::new(),
        archived: Vec::new(),
    }];
    let trim = GroupCommit {
        claim,
        number: round + 1,
        changes,
    };
    engine.commit(&trim).await.unwrap();
    assert!(engine.sweep(SHARD).await.unwrap());
    assert_eq!(server.0.lock().log[start - 1..=start], [true, false]);

    while engine.sweep(SHARD).await.unwrap() {}
    let stored = server.0.lock();
    let is_needed = |sequence| sequence == 1 || (middle..=end).contains(&sequence);
    let wrong = (0..stored.log.len()).find(|it| stored.log[*it] != is_needed(*it));
    assert_eq!((wrong, stored.checkpoints.len()), (None, 1));
    println!("all requests: {:?}", stored.requests);
    println!("largest checkpoint: {} bytes", stored.checkpoint_bytes);
    // A claim, a commit and two checkpoints.
    assert_eq!(stored.requests["put"], 4);
    assert!(stored.requests["list"] <= end / PAGE_KEYS + 10);
    assert!(stored.requests["delete"] <= middle / PAGE_KEYS + 10);
}

#[tokio::test]
async fn large_shard_frees_space_page_by_page() {
    restarts_and_frees_space(24_000, || {}).await;
}

#[tokio::test]
#[ignore = "stage stores: slow, and measures the memory of the process"]
async fn million_object_shard_restarts_and_frees_space_in_bounded_memory() {
    const LIVE: usize = 1_000_000;
    // The peak would otherwise include that of earlier tests.
    if std::env::var_os("IN_OWN_PROCESS").is_none() {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args([
                "--ignored",
                "--nocapture",
                std::thread::current().name().unwrap(),
            ])
            .env("IN_OWN_PROCESS", "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}");
        return assert!(text.contains("ok. 1 passed"), "{output:?}");
    }
    let (before, mut resident) = (memory("VmRSS:"), 0);
    restarts_and_frees_space(LIVE, || resident = memory("VmRSS:")).await;
    let [resident, peak] = [resident, memory("VmHWM:")].map(|it| (it - before) / LIVE);
    println!("bytes per object: {resident} resident, {peak} at the peak");
    assert!(resident <= 240 && peak <= 480);
}
