//! The calls that take a push to a partition's leader: for one lane, or for several.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::RequestKey;
use laneway_core::ids::{PartitionId, Slot};
use laneway_core::reply::Reply;
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PushAsk, PushAskItem};
use laneway_replica::position::At;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::routing::AtLeader;
use crate::routing::parts::{Part, PartResult, unless_leaderless};

impl AtLeader for PushAsk {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        replicas.check_disk()?;
        let partition = replicas.own_partition(group)?;
        let bytes = self.block.len();
        partition.ask(Ask::Push(self), bytes).await
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        vec![std::mem::take(&mut self.block)]
    }

    fn set_payload(&mut self, payload: Bytes) -> bool {
        self.block = payload;
        are_frames_of(&self.block, &self.items)
    }
}

/// Validates the frames from a peer, because every replica will parse them when it applies the entry.
fn are_frames_of(block: &Bytes, items: &[PushAskItem]) -> bool {
    let mut frames = codec::frames(block);
    let fit = items.iter().all(|item| {
        let frame = frames.next();
        matches!(frame, Some(Ok(frame)) if frame.bytes == item.frame_bytes)
    });
    fit && frames.next().is_none()
}

impl Part for PushAsk {
    type Call = PushLanes;

    fn slot(&self) -> Slot {
        Slot::of(self.queue.id, &self.lane)
    }

    fn payload_bytes(&self) -> usize {
        self.block.len()
    }

    fn call<'a>(parts: impl ExactSizeIterator<Item = &'a Self>) -> PushLanes {
        let mut queues: Vec<(Arc<QueueRow>, Vec<LanePush>)> = Vec::new();
        for part in parts {
            let push = LanePush {
                request: part.request.clone(),
                first_sent: part.first_sent,
                lane: Arc::clone(&part.lane),
                items: part.items.clone(),
                block_bytes: part.block.len(),
                block: part.block.clone(),
            };
            match queues.last_mut() {
                Some((queue, pushes)) if Arc::ptr_eq(queue, &part.queue) => pushes.push(push),
                _ => queues.push((Arc::clone(&part.queue), vec![push])),
            }
        }
        PushLanes(queues)
    }
}

/// Pushes to several lanes of one partition. Consecutive ones share their queue's row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PushLanes(Vec<(Arc<QueueRow>, Vec<LanePush>)>);

/// A [`PushAsk`] without its queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LanePush {
    request: Option<RequestKey>,
    first_sent: Option<WallTime>,
    lane: Arc<str>,
    items: Vec<PushAskItem>,
    block_bytes: usize,
    #[serde(skip)]
    block: Bytes,
}

impl PushLanes {
    fn pushes(&mut self) -> impl Iterator<Item = &mut LanePush> {
        self.0.iter_mut().flat_map(|(_, pushes)| pushes)
    }
}

impl AtLeader for PushLanes {
    const WRITES: bool = true;
    type Answer = Vec<PartResult<PushAsk>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        replicas.check_disk()?;
        let partition = replicas.own_partition(group)?;
        let mut asks = Vec::new();
        for (queue, pushes) in self.0 {
            asks.extend(pushes.into_iter().map(|push| {
                let ask = PushAsk {
                    request: push.request,
                    first_sent: push.first_sent,
                    queue: Arc::clone(&queue),
                    lane: push.lane,
                    items: push.items,
                    block: push.block,
                };
                (Ask::Push(ask), push.block_bytes)
            }));
        }
        unless_leaderless(partition.ask_each(asks).await)
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        self.pushes()
            .map(|push| std::mem::take(&mut push.block))
            .collect()
    }

    fn set_payload(&mut self, mut payload: Bytes) -> bool {
        let fit = self.pushes().all(|push| {
            push.block = payload.split_to(push.block_bytes.min(payload.len()));
            push.block.len() == push.block_bytes && are_frames_of(&push.block, &push.items)
        });
        fit && payload.is_empty()
    }
}
