//! Tests in which brokers take over a shard from each other while requests fail, are delayed and
//! are reordered. One thread polls all brokers, so a seed reproduces its schedule.

mod chain;
mod large;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use object_store::GetRange;
use parking_lot::Mutex;
use uuid::Uuid;

use super::dir::ShardDir;
use super::download::Downloads;
use super::format::FIRST_FORMAT;
use super::objects::{Objects, Page};
use super::shard::Shard;
use super::{S3, S3Config};
use crate::ids::{LogId, OwnerEpoch, ShardId};
use crate::remote::{Change, Claim, Engine as _, GroupCommit, LogMetadata, Row, RowSpan};
use crate::runtime::Env;
use crate::store::{BatchRange, StoreError, StoreFuture};

const SHARD: ShardId = ShardId(0);

#[derive(Debug, Default)]
struct Stored {
    objects: BTreeMap<String, Bytes>,
    /// Writes that were reported as failed, but will still be applied.
    delayed_writes: Vec<(String, Bytes)>,
    random: fastrand::Rng,
    has_faults: bool,
    ignores_conditions: bool,
    lists_nothing: bool,
}

#[derive(Debug, Default)]
struct Server(Mutex<Stored>);

impl Server {
    /// Yields to other brokers: usually briefly, and sometimes for very long.
    async fn pause(&self) {
        let bits = self
            .0
            .lock()
            .random
            .choice([1, 1, 1, 2, 2, 3, 5, 10])
            .unwrap();
        let mut polls = self.0.lock().random.u32(..1 << bits);
        let wait = std::future::poll_fn(|context| {
            polls = polls.wrapping_sub(1);
            context.waker().wake_by_ref();
            if polls == u32::MAX {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        wait.await;
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        work: impl FnOnce(&mut Stored) -> T + Send + 'a,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            self.pause().await;
            let (outcome, is_lost) = {
                let stored = &mut *self.0.lock();
                if let Some((name, bytes)) = stored
                    .delayed_writes
                    .pop_if(|_| stored.random.u8(..20) == 0)
                {
                    stored.objects.entry(name).or_insert(bytes);
                }
                (
                    work(stored),
                    stored.has_faults && stored.random.u8(..40) == 0,
                )
            };
            self.pause().await;
            (!is_lost).then_some(outcome).ok_or_else(lost)
        })
    }
}

fn lost() -> StoreError {
    StoreError::Unavailable("lost".to_owned())
}

impl Objects for Server {
    fn put(&self, name: String, bytes: Bytes) -> StoreFuture<'_, ()> {
        self.request(|stored| drop(stored.objects.insert(name, bytes)))
    }

    fn create(&self, name: String, bytes: Bytes) -> StoreFuture<'_, bool> {
        let created = self.request(|stored| {
            if stored.has_faults && stored.random.u8(..20) == 0 {
                stored.delayed_writes.push((name, bytes));
                return Err(lost());
            }
            let is_free = stored.ignores_conditions || !stored.objects.contains_key(&name);
            stored.objects.entry(name).or_insert(bytes);
            Ok(is_free)
        });
        Box::pin(async { created.await? })
    }

    fn get(&self, name: String, range: GetRange) -> StoreFuture<'_, Option<Bytes>> {
        self.request(move |stored| {
            let bytes = stored.objects.get(&name)?;
            let range = range.as_range(bytes.len() as u64).unwrap();
            let [start, end] = [range.start, range.end].map(|it| usize::try_from(it).unwrap());
            Some(bytes.slice(start..end))
        })
    }

    /// Pages are short, so that takeovers and checkpoints fall between them.
    fn list(&self, dir: String, after: String, token: Option<String>) -> StoreFuture<'_, Page> {
        self.request(move |stored| {
            let after = token.unwrap_or(after);
            let names = stored.objects.keys().filter(|_| !stored.lists_nothing);
            let names = names.filter_map(|it| it.strip_prefix(&dir)?.get(1..));
            let names = names.filter(|name| **name > *after).take(8);
            let names: Vec<_> = names.map(str::to_owned).collect();
            let next = names.get(7).cloned();
            let sizes = Vec::new();
            Page { names, sizes, next }
        })
    }

    fn dirs(&self) -> StoreFuture<'_, Vec<String>> {
        self.request(|_| vec!["shard-0".to_owned()])
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.request(move |stored| stored.objects.retain(|name, _| !names.contains(name)))
    }
}

fn config(url: &str) -> Result<S3Config, String> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
    S3Config::parse(
        url,
        names.map(|name| (name.to_owned(), "secret".to_owned())),
    )
}

#[test]
fn a_region_in_china_has_its_own_endpoints() {
    use object_store::aws::AmazonS3ConfigKey as Key;
    let builder = config("s3://bucket?region=cn-north-1").unwrap().builder;
    let endpoints = [Key::Endpoint, Key::StsEndpoint].map(|it| builder.get_config_value(&it));
    let expected =
        ["s3", "sts"].map(|it| Some(format!("https://{it}.cn-north-1.amazonaws.com.cn")));
    assert_eq!(endpoints, expected);
}

fn broker(server: &Arc<Server>) -> S3 {
    let config = config("s3://bucket?endpoint=http://127.0.0.1:1").unwrap();
    S3::with_objects(Env::real(), &config, server.clone())
}

fn claim(instance: u64, attempt: u64) -> Claim {
    Claim {
        shard: SHARD,
        owner: OwnerEpoch::single(instance),
        token: Uuid::from_u64_pair(instance, attempt),
    }
}

/// Rows are large enough that dropping a few makes a checkpoint due.
fn row(offset: i64, writer: u64) -> Row {
    let piece = BatchRange {
        base: offset,
        last: offset,
        bytes: 3000,
        max_timestamp: 0,
    };
    Row::new(piece, writer.cast_signed(), vec![0; 3000].into())
}

/// Appends a row, and sometimes trims the log or rewrites an earlier row instead.
async fn next_change(engine: &S3, head: &LogMetadata, writer: u64, dice: u8) -> Change {
    let (mut head, mut cleared) = (head.clone(), None);
    let (end, earlier) = (head.bounds.end, head.bounds.end - 2);
    let mut rows = Vec::new();
    if dice == 0 && earlier >= head.bounds.start {
        rows = engine
            .fetch(span(earlier, earlier))
            .await
            .unwrap_or_default();
    }
    if rows.is_empty() {
        head.bounds.end += 1;
        head.bounds.start = head.bounds.start.max(if dice == 1 { end - 12 } else { 0 });
        rows.push(row(end, writer));
    } else {
        cleared = Some(earlier..=earlier);
    }
    Change {
        head,
        cleared,
        rows,
        parts: Vec::new(),
        archived: Vec::new(),
    }
}

fn span(from: i64, to: i64) -> RowSpan {
    RowSpan {
        shard: SHARD,
        log: 1,
        keys: from..=to,
        max_bytes: u64::MAX,
        within: false,
        is_archived: false,
    }
}

/// Claims the shard and writes until it is fenced. Returns the acknowledged offsets.
async fn run_broker(server: &Arc<Server>, instance: u64) -> Vec<(i64, u64)> {
    for _ in 0..instance * 30 {
        server.pause().await;
    }
    let (engine, mut acknowledged) = (broker(server), Vec::new());
    let mut attempts = (1..).map(|attempt| claim(instance, attempt));
    let (claim, (last, logs)) = loop {
        let claim = attempts.next().unwrap();
        match engine.claim(claim).await {
            Ok(claimed) => break (claim, claimed),
            Err(StoreError::Fenced) => return acknowledged,
            Err(error) => assert_eq!(error, lost()),
        }
    };
    let id = LogId {
        topic: Uuid::nil(),
        partition: 0,
    };
    let mut head = logs
        .into_iter()
        .next()
        .map_or(LogMetadata::new(1, id, "t".to_owned()), |it| it.0);
    let write = async {
        for number in last + 1..last + 25 {
            // An idle owner does not notice a takeover.
            let idle = server.0.lock().random.u8(..20) == 0;
            for _ in 0..if idle { 60 } else { 0 } {
                server.pause().await;
            }
            let dice = server.0.lock().random.u8(..5);
            let changes = vec![next_change(&engine, &head, instance, dice).await];
            let round = GroupCommit {
                claim,
                number,
                changes,
            };
            while let Err(error) = engine.commit(&round).await {
                if error == StoreError::Fenced {
                    return;
                }
            }
            acknowledged.extend(
                round.changes[0]
                    .cleared
                    .is_none()
                    .then_some((head.bounds.end, instance)),
            );
            head = round.changes[0].head.clone();
        }
    };
    let sweep = async {
        for _ in 0..25 {
            server.pause().await;
            drop(engine.sweep(SHARD).await);
        }
    };
    join(write, sweep).await;
    acknowledged
}

#[tokio::test]
async fn no_schedule_loses_acknowledged_rows() {
    let seeds = std::env::var("FENCEPOST_S3_SEEDS").map_or(150, |it| it.parse().unwrap());
    for seed in 0..seeds {
        let server = Arc::new(Server::default());
        server.0.lock().random.seed(seed);
        broker(&server).attach("cluster").await.unwrap();
        if seed % 3 > 0 {
            let identity = r#"{"version":2,"clusterId":"cluster"}"#;
            server
                .put("format.json".to_owned(), identity.into())
                .await
                .unwrap();
        }
        server.0.lock().has_faults = true;
        let acknowledged = join_all((1..6).map(|instance| run_broker(&server, instance)))
            .await
            .concat();
        server.0.lock().has_faults = false;
        let last = broker(&server);
        let bounds = last.claim(claim(9, 0)).await.unwrap().1[0].0.bounds;
        while last.sweep(SHARD).await.unwrap() {}
        let rows = last.fetch(span(bounds.start, i64::MAX)).await;
        let rows = rows.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let offsets: Vec<i64> = rows.iter().map(|row| row.piece.last).collect();
        assert_eq!(
            offsets,
            (bounds.start..bounds.end).collect::<Vec<_>>(),
            "seed {seed}"
        );
        for (offset, writer) in acknowledged.into_iter().filter(|it| it.0 >= bounds.start) {
            assert!(
                rows.contains(&row(offset, writer)),
                "seed {seed}: {offset} of {writer}"
            );
        }
    }
}

#[tokio::test]
async fn server_ignoring_conditional_put_is_rejected_and_left_empty() {
    let server = Arc::new(Server::default());
    server.0.lock().ignores_conditions = true;
    let error = broker(&server).attach("cluster").await.unwrap_err();
    assert!(
        error.to_string().contains("ignores conditional PUT"),
        "{error}"
    );
    assert!(server.0.lock().objects.is_empty());
}

#[tokio::test]
async fn server_with_lagging_listings_is_rejected() {
    let server = Arc::new(Server::default());
    server.0.lock().lists_nothing = true;
    let error = broker(&server).attach("cluster").await.unwrap_err();
    assert!(error.to_string().contains("does not list"), "{error}");
}

#[tokio::test]
async fn existing_object_is_accepted_only_with_same_contents() {
    let objects: Arc<dyn Objects> = Arc::new(Server::default());
    let store = |bytes: &'static str| objects.store("name".to_owned(), bytes.into());
    store("first").await.unwrap();
    store("first").await.unwrap();
    let error = store("second").await.unwrap_err();
    assert!(error.to_string().contains("other contents"), "{error}");
}

#[test]
fn object_is_kept_until_checkpoint_without_it_is_confirmed() {
    use super::format::ObjectId;
    let mut garbage = super::garbage::Garbage::default();
    assert!(!garbage.is_orphan(ObjectId(1, 0)));
    garbage.confirm(ObjectId(5, 1));
    garbage.add([ObjectId(2, 0)], ObjectId(7, 2));
    garbage.record_stored(ObjectId(7, 2));
    assert_eq!(garbage.deletable().count(), 0);
    let orphans = [1, 2, 6].map(|sequence| garbage.is_orphan(ObjectId(sequence, 0)));
    assert_eq!(orphans, [true, false, false]);
    garbage.confirm(ObjectId(7, 2));
    assert_eq!(garbage.deletable().collect::<Vec<_>>(), [ObjectId(2, 0)]);
}

#[test]
fn instance_metadata_needs_an_opt_in() {
    let parse = |url, names: &[&str]| {
        S3Config::parse(
            url,
            names
                .iter()
                .map(|name| ((*name).to_owned(), "x".to_owned())),
        )
        .is_ok()
    };
    assert!(!parse("s3://b", &[]));
    assert!(!parse(
        "s3://b",
        &["AWS_ROLE_ARN", "AWS_CONTAINER_CREDENTIALS_FULL_URI"]
    ));
    assert!(parse(
        "s3://b",
        &["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"]
    ));
    assert!(parse("s3://b?credentials=instance", &[]));
}

#[test]
fn malformed_urls_are_rejected() {
    let ends = [
        "",
        "k:s@b",
        "b/x//y",
        "b/..",
        "b?x=1",
        "b?region=a b",
        "b?interval_ms=-1",
    ];
    let endpoints = [
        "host:9000",
        "http://",
        "http://k:s@h",
        "http://h/a b",
        "http://h:x",
    ];
    let endpoints = endpoints.map(|it| format!("b?endpoint={it}"));
    for end in ends.map(str::to_owned).into_iter().chain(endpoints) {
        assert!(config(&format!("s3://{end}")).is_err(), "{end}");
    }
    let shown = format!(
        "{:?}",
        config("s3://b/x/y/?endpoint=http%3A%2F%2Fh:1").unwrap()
    );
    assert_eq!(shown, "s3://b/x/y?endpoint=http://h:1");
}

#[test]
fn claim_with_stale_commit_number_is_applied() {
    let index = |token, round| {
        let mut index = super::format::Index::default();
        (index.position.token, index.position.round) = (Uuid::from_u128(token), round);
        index
    };
    let mut state = super::state::State::default();
    for (token, round) in [(1, 0), (1, 1), (2, 0), (2, 2)] {
        assert!(state.apply(index(token, round)), "{token} {round}");
    }
    assert!(!state.apply(index(2, 4)));
}

#[tokio::test]
async fn oversized_checkpoint_is_not_written_and_nothing_is_deleted_for_it() {
    let (server, claim) = (Arc::new(Server::default()), claim(1, 1));
    let dir = ShardDir {
        objects: server.clone(),
        downloads: Downloads::new(&Env::real(), None),
        runtime: Env::real().runtime,
        shard: SHARD,
        // Enough for one log, but not for two.
        index_len_max: 2000,
    };
    let state = dir.load(Some(claim)).await.unwrap();
    let shard = Shard::new(dir, state);
    let commit = async |number, partition: u32, is_deleted| {
        let id = LogId {
            topic: Uuid::nil(),
            partition,
        };
        let mut head = LogMetadata::new(partition.into(), id, "t".repeat(1000));
        (head.bounds.end, head.is_deleted) = (9, is_deleted);
        let changes = vec![Change {
            head,
            cleared: None,
            rows: (0..9).map(|offset| row(offset, 1)).collect(),
            parts: Vec::new(),
            archived: Vec::new(),
        }];
        let group_commit = GroupCommit {
            claim,
            number,
            changes,
        };
        shard.commit(&group_commit).await.unwrap();
    };
    let names = || -> Vec<String> { server.0.lock().objects.keys().cloned().collect() };
    commit(1, 1, false).await;
    shard.sweep(FIRST_FORMAT).await.unwrap();
    commit(2, 2, false).await;
    commit(3, 3, true).await;
    let before = names();
    let sweeps = [
        shard.sweep(FIRST_FORMAT).await,
        shard.sweep(FIRST_FORMAT).await,
        shard.sweep(FIRST_FORMAT).await,
    ];
    assert!(matches!(&sweeps[2], Err(StoreError::Unavailable(it)) if it.contains("at most 2000")));
    assert!(before.iter().all(|it| names().contains(it)));
    assert_eq!(shard.dir.load(None).await.unwrap().logs().len(), 2);

    commit(4, 2, true).await;
    shard.sweep(FIRST_FORMAT).await.unwrap();
    assert!(before[0].contains("checkpoint") && !names().contains(&before[0]));
    assert_eq!(shard.fetch(span(0, 8)).await.unwrap().len(), 9);
}
