//! Downloads *runs*, the checksummed byte ranges of one log's consecutive batches, through a cache.
//! Runs that are wanted at the same time and are close in an object share a GET.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::dir::{ShardDir, corrupt};
use super::format::{Index, ObjectId, Run, read_run};
use super::throttle::{GETS_MAX, Throttle};
use crate::ids::ShardId;
use crate::remote::Row;
use crate::remote::combine::{Combiner, Reply, Ticket, Waiting};
use crate::runtime::Env;
use crate::store::StoreError;

const CACHE_BYTES: u64 = 64 << 20;
/// The most bytes of a shared GET.
const GET_BYTES: u64 = 4 << 20;
/// Unwanted bytes may be a fifth of a GET, plus this, which is about the size of its headers.
const WASTE_BYTES: u64 = 2 << 10;
/// While runs queue for GETs, each that joins one may add this many unwanted bytes. They take far
/// less time than a round trip.
const GAP_BYTES: u64 = 128 << 10;
/// How long a run waits for others.
pub(super) const LINGER: Duration = Duration::from_millis(2);

/// Where a run is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Place {
    shard: ShardId,
    object: ObjectId,
    at: u64,
    end: u64,
}

impl Place {
    fn shares_object(&self, other: &Self) -> bool {
        (self.shard, self.object) == (other.shard, other.object)
    }

    /// Its bytes in `data`, which begins at `start`. A part is copied, so that it keeps no other
    /// bytes in memory.
    fn cut(&self, data: &Bytes, start: u64) -> Bytes {
        let index = |at: u64| {
            usize::try_from(at - start)
                .unwrap_or(usize::MAX)
                .min(data.len())
        };
        let range = index(self.at)..index(self.end);
        if range.len() == data.len() {
            data.clone()
        } else {
            Bytes::copy_from_slice(&data[range])
        }
    }
}

#[derive(Debug, Clone)]
struct ByLength;

impl Weighter<Place, Bytes> for ByLength {
    fn weight(&self, _: &Place, bytes: &Bytes) -> u64 {
        // With an allowance for the entry's overhead.
        bytes.len() as u64 + 256
    }
}

/// What the downloads of all shards share.
#[derive(Debug)]
pub(super) struct Downloads {
    pub(super) throttle: Throttle,
    linger: Option<Duration>,
    cache: Cache<Place, Bytes, ByLength>,
    combiner: Combiner<Place, Bytes>,
}

impl Downloads {
    pub(super) fn new(env: &Env, linger: Option<Duration>) -> Arc<Self> {
        Arc::new(Self {
            throttle: Throttle::new(Arc::clone(&env.clock)),
            linger,
            cache: Cache::with_weighter(64, CACHE_BYTES, ByLength),
            combiner: Combiner::new(),
        })
    }
}

/// Divides items that are sorted by their places into the groups that share a GET. Each item
/// after a group's first allows `gap_bytes` more unwanted bytes.
pub(super) fn neighbors<T>(
    mut items: &[T],
    gap_bytes: u64,
    place: impl Fn(&T) -> Place,
) -> Vec<&[T]> {
    let mut groups = Vec::new();
    while let Some(first) = items.first().map(&place) {
        let (mut count, mut wanted) = (1, 0);
        let near = items
            .iter()
            .map(&place)
            .take_while(|it| it.shares_object(&first) && it.end - first.at <= GET_BYTES);
        for (index, next) in near.enumerate() {
            wanted += next.end - next.at;
            let waste = wanted / 4 + WASTE_BYTES + index as u64 * gap_bytes;
            if next.end - first.at > wanted + waste {
                break;
            }
            count = index + 1;
        }
        groups.extend(items.split_off(..count));
    }
    groups
}

fn pick(waiting: &Waiting<Place, Bytes>, own: Ticket<Place>) -> Vec<Ticket<Place>> {
    let first = Ticket {
        read: Place {
            at: 0,
            end: 0,
            ..own.read
        },
        number: 0,
    };
    let tickets: Vec<_> = waiting
        .range(first..)
        .map(|it| *it.0)
        .take_while(|it| it.read.shares_object(&own.read))
        .collect();
    let is_queueing = waiting.len() > GETS_MAX as usize;
    let gap_bytes = if is_queueing { GAP_BYTES } else { 0 };
    neighbors(&tickets, gap_bytes, |it| it.read)
        .into_iter()
        .find(|group| group.contains(&own))
        .unwrap_or_default()
        .to_vec()
}

impl ShardDir {
    pub(super) fn place(&self, run: &Run) -> Place {
        Place {
            shard: self.shard,
            object: run.object,
            at: run.at,
            end: run.at + run.len,
        }
    }

    pub(super) fn cache_runs(&self, object: &Bytes, index: &Index) {
        for place in index
            .logs
            .iter()
            .flat_map(|it| &it.runs)
            .map(|it| self.place(it))
        {
            self.downloads.cache.insert(place, place.cut(object, 0));
        }
    }

    /// Downloads one group of [`neighbors`], unless all are cached.
    pub(super) async fn download(&self, places: &[Place]) -> Result<Vec<Bytes>, StoreError> {
        let Some((first, last)) = places.first().zip(places.last()) else {
            return Ok(Vec::new());
        };
        if let Some(cached) = places
            .iter()
            .map(|it| self.downloads.cache.peek(it))
            .collect()
        {
            return Ok(cached);
        }
        let path = self.data_path(first.object);
        let data = self
            .objects
            .get(path.clone(), (first.at..last.end).into())
            .await?;
        let data = data.ok_or_else(|| corrupt(path, "the object is missing"))?;
        Ok(places.iter().map(|it| it.cut(&data, first.at)).collect())
    }

    async fn deliver(&self, group: Vec<(Place, Reply<Bytes>)>) {
        let (places, replies): (Vec<_>, Vec<_>) = group.into_iter().unzip();
        let data = self.download(&places).await;
        for (index, reply) in replies.into_iter().enumerate() {
            drop(
                reply.send(
                    data.as_ref()
                        .map(|it| it[index].clone())
                        .map_err(Clone::clone),
                ),
            );
        }
    }

    /// Reads and verifies a run. Each `Row` is one batch, with its offset range and append time.
    pub(super) async fn rows(&self, run: Run) -> Result<Vec<Row>, StoreError> {
        let (downloads, place) = (&*self.downloads, self.place(&run));
        let turn = || async {
            if let Some(linger) = downloads.linger {
                downloads.throttle.clock.sleep(linger).await;
            }
            downloads.throttle.admit().await
        };
        let download = async {
            Box::pin(
                downloads
                    .combiner
                    .call(place, turn, pick, |group| self.deliver(group)),
            )
            .await
        };
        let data = downloads
            .cache
            .get_or_insert_async(&place, download)
            .await?;
        read_run(&run, data).ok_or_else(|| {
            // A retry downloads it again.
            downloads.cache.remove(&place);
            corrupt(
                self.data_path(run.object),
                &format!(
                    "the checksum of bytes {} to {} does not match",
                    place.at, place.end
                ),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The GETs for every fourth of an object's runs, as one member of a group reads them.
    fn gets(runs: u64, run_bytes: u64) -> usize {
        let ticket = |number| Ticket {
            read: Place {
                shard: ShardId(0),
                object: ObjectId(1, 1),
                at: 4 * number * run_bytes,
                end: (4 * number + 1) * run_bytes,
            },
            number,
        };
        let reply = || tokio::sync::oneshot::channel().0;
        let mut waiting: Waiting<_, _> = (0..runs).map(|it| (ticket(it), reply())).collect();
        let mut gets = 0;
        while let Some(&own) = waiting.keys().next() {
            let group = pick(&waiting, own);
            assert!(group.contains(&own));
            waiting.retain(|it, _| !group.contains(it));
            gets += 1;
        }
        gets
    }

    #[test]
    fn a_get_spans_gaps_only_between_small_runs_that_would_queue() {
        assert!(gets(1000, 16 << 10) <= 16 + GETS_MAX as usize);
        assert_eq!(gets(50, 16 << 10), 50);
        assert_eq!(gets(200, 256 << 10), 200);
    }
}
