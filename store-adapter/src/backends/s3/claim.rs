//! Loads a shard (a set of logs with one owner) from its newest checkpoint and the objects written
//! since. To take it over, a broker then stores a *claim*: an object with its epoch and token.
//!
//! Each claim and group commit creates the object with the next sequence number, so a claim blocks
//! the previous owner's next commit. A deleted name could be created again. Two rules make that
//! safe: claims are never deleted, and a claim is valid only if no newer checkpoint has appeared
//! by the time it is stored.

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::chain::estimated_bytes;
use super::dir::{CHECKPOINT, CONCURRENCY, LOG, ShardDir, corrupt};
use super::format::{Index, ObjectId, Position};
use super::objects::{CONFLICTS_MAX, conflict_error};
use super::state::State;
use crate::remote::Claim;
use crate::store::StoreError;

impl ShardDir {
    /// Loads the shard's state, and stores `claim` if there is one.
    pub(super) async fn load(&self, claim: Option<Claim>) -> Result<State, StoreError> {
        let newest = async || Ok(self.list(CHECKPOINT, None).await?.into_iter().max());
        let mut checkpoint = newest().await?;
        loop {
            let outcome = self.load_from(checkpoint, claim).await;
            // The owner that wrote a newer checkpoint may have deleted objects that this load used.
            let newer = newest().await?;
            if std::mem::replace(&mut checkpoint, newer) == newer {
                return outcome;
            }
        }
    }

    async fn require_index(&self, kind: &str, id: ObjectId) -> Result<Index, StoreError> {
        let missing = || corrupt(self.path(kind, id), "the object is missing");
        self.index(kind, id).await?.ok_or_else(missing)
    }

    async fn load_chain(&self, id: ObjectId) -> Result<State, StoreError> {
        let newest = self.require_index(CHECKPOINT, id).await?;
        let parents = try_join_all(
            newest
                .parents
                .iter()
                .map(|it| self.require_index(CHECKPOINT, *it)),
        )
        .await?;
        let mut chain: Vec<_> = newest.parents.iter().copied().zip(parents).collect();
        chain.push((id, newest));
        let size = estimated_bytes(chain.iter().flat_map(|it| &it.1.logs), 0);
        self.compute(size, || State::from_chain(chain)).await
    }

    fn replay(&self, state: &mut State, index: Index) -> Result<(), StoreError> {
        // The ID of a claim or commit is its sequence number and 0.
        let path = self.path(LOG, ObjectId(state.sequence + 1, 0));
        let out_of_sequence = || corrupt(path, "it does not follow the previous commit");
        state.apply(index).then_some(()).ok_or_else(out_of_sequence)
    }

    async fn load_from(
        &self,
        checkpoint: Option<ObjectId>,
        claim: Option<Claim>,
    ) -> Result<State, StoreError> {
        let mut state = match checkpoint {
            Some(id) => self.load_chain(id).await?,
            None => State::default(),
        };
        let sequences = state.sequence + 1..=self.last_sequence(state.sequence).await?;
        let indexes =
            stream::iter(sequences).map(|sequence| self.require_index(LOG, ObjectId(sequence, 0)));
        let mut indexes = indexes.buffered(CONCURRENCY);
        while let Some(index) = indexes.try_next().await? {
            self.replay(&mut state, index)?;
        }
        let mut conflicts = 0;
        // `state.position` holds the latest claim's owner epoch and unique token. Loop until it is
        // ours: if another broker takes the next sequence number first, replay its object and
        // retry.
        while let Some(claim) = claim.filter(|it| it.token != state.position.token) {
            let (owner, token) = ((claim.owner.assignment, claim.owner.instance), claim.token);
            if state.position.owner > owner {
                return Err(StoreError::Fenced);
            }
            let id = ObjectId(state.sequence + 1, 0);
            let mut claim_index = Index {
                position: Position {
                    owner,
                    token,
                    ..state.position
                },
                ..Index::default()
            };
            let object = claim_index.write(Vec::new(), self.index_len_max)?;
            let is_created = self.create(LOG, id, object).await?;
            // A conflict with a write in progress leaves the name free.
            if let Some(index) = if is_created {
                Some(claim_index)
            } else {
                self.index(LOG, id).await?
            } {
                self.replay(&mut state, index)?;
                conflicts = 0;
            } else {
                conflicts += 1;
                if conflicts == CONFLICTS_MAX {
                    return Err(conflict_error(&self.path(LOG, id)));
                }
            }
        }
        Ok(state)
    }
}
