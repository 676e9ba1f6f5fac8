//! Searching and reading the dead letters of lane queues.

use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::dead_letters::read_some;
use crate::api::{DeadLetterRef, RequestError};
use crate::routing::AtLeader;
use crate::triage::{Action, Letter, LetterId, Matches, Search, preview};

/// Dead letters visited in one turn of the partition's actor.
const ROWS_PER_STEP: usize = 2_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchLetters {
    pub(crate) queues: Vec<QueueId>,
    pub(crate) search: Arc<Search>,
}

impl AtLeader for SearchLetters {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Matches, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (mut queues, mut from, mut matches) = (self.queues, DeadLetterId(0), Matches::default());
        while !queues.is_empty() {
            let search = Arc::clone(&self.search);
            let step = partition.look(move |running| {
                let mut visited = 0;
                while let Some(&queue) = queues.last() {
                    for row in running.machine.dead_letters_starting_at(queue, from) {
                        if visited == ROWS_PER_STEP {
                            return (queues, row.id, matches);
                        }
                        visited += 1;
                        let id = LetterId {
                            lane: row.lane,
                            number: row.id.0,
                        };
                        matches.add(&search, queue, (row.filed, id), &row.group, &row.reason);
                    }
                    queues.pop();
                    from = DeadLetterId(0);
                }
                (queues, from, matches)
            });
            (queues, from, matches) = step.await?;
            tokio::task::yield_now().await;
        }
        Ok(matches)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLetter(pub(crate) LetterId);

impl AtLeader<Lanes> for ReadLetter {
    const WRITES: bool = false;
    type Answer = Option<Letter>;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (partition, id) = (lanes.replicas.own_partition(group)?, self.0);
        let found = partition.look(move |running| {
            let row = running.machine.dead_letter(DeadLetterId(id.number))?;
            Some((row.clone(), running.machine.lane(row.lane)?.name.to_owned()))
        });
        let Some((row, lane)) = found.await? else {
            return Ok(None);
        };
        let message = read_some(partition, row.lane, row.offset, row.offset.plus(1))
            .await?
            .pop();
        Ok(message.map(|mut message| {
            lanes.keyring.show(&mut message);
            Letter {
                id,
                message_id: row.transaction_id,
                ordering_key: Some(lane),
                origin: row.group,
                error: row.reason,
                attempts: row.retries_used.saturating_add(1),
                failed: row.filed,
                preview: preview(&message.payload),
                payload_bytes: message.payload.len(),
            }
        }))
    }
}

impl Lanes {
    /// Replays or discards dead letters in the given order, and returns how many still existed.
    pub(crate) async fn resolve_letters(
        &self,
        ids: &[LetterId],
        action: Action,
    ) -> Result<u64, RequestError> {
        let mut resolved = 0;
        for id in ids {
            let row = DeadLetterRef::Row(DeadLetterId(id.number));
            resolved += match action {
                Action::Replay => u64::from(self.replay(None, row).await?.is_some()),
                Action::Discard => self.delete_dead_letters(None, row).await?,
            };
        }
        Ok(resolved)
    }
}
