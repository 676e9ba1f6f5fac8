//! The workload's requests as calls of the node's Rust API.

use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::time::WallTime;
use laneway_node::{
    AckRequest, ConfigureRequest, DeadLetterFilter, DeadLetterRef, PushReply, PushRequest, RequestId,
    SeekRequest, SeekTarget, TransactOutcome, TransactRequest,
};
use rand::Rng;

use super::client::{DEADLINE, SimBroker};
use super::convert::{self, parse_id};
use super::{Phase, now_us};
use crate::oracle::history::{AckedItem, DeadLetterSeen, PushedItem, Record, Replayed, SeekTo};
use crate::sim::clock::EPOCH_US;
use crate::workload::{
    AckTarget, Attempt, Broker, Claim, Failure, LaneDrafts, Pop, Profile, QUEUE_LEASE_SECONDS, QueuePlan,
    Sent, Transfer,
};

impl Broker for SimBroker {
    const PROFILE: Profile = Profile {
        push_pause_ms: 10..=150,
        pop_pause_ms: 5..=100,
        listing_pause_ms: 400..=1500,
        seek_pause_ms: 1000..=6000,
        payload_bytes: |rng| match rng.random_range(0..200) {
            0 => rng.random_range(20_000..200_000), // some longer than a log segment
            _ => rng.random_range(60..650),
        },
        pushes_remembered: usize::MAX,
        single_acks_max: 4,
        acks_rest: false,
        page_rows: 10_000,
        drain_seek_back_ms: u64::MAX,
        drain_max: Duration::from_secs(120),
    };

    fn now(&self) -> u64 {
        now_us()
    }

    fn wall_ms(&self) -> u64 {
        (EPOCH_US + now_us()) / 1000
    }

    fn record(&self, record: Record) {
        self.shared.record(record);
    }

    async fn may_work(&mut self) -> bool {
        *self.shared.phase.borrow() != Phase::Healed
    }

    async fn configure(&mut self, plan: &QueuePlan) -> Sent<()> {
        let patch = SettingsPatch {
            lease_seconds: Patch::Set(QUEUE_LEASE_SECONDS),
            retry_limit: Patch::Set(plan.retry_limit),
            dead_letter_queue: Patch::Set(plan.keeps_dead_letters),
            dlq_after_max_retries: Patch::Set(plan.keeps_dead_letters),
            dedup_window_seconds: Patch::Set(plan.dedup_window_seconds),
            retention_enabled: Patch::Set(plan.trims),
            completed_retention_seconds: Patch::Set(plan.trims.into()),
            ..SettingsPatch::default()
        };
        let request = ConfigureRequest {
            queue: plan.name.into(),
            patch,
            merge: false,
        };
        self.call(async |node| node.configure(request).await.map(drop))
            .await
    }

    async fn push(
        &mut self,
        queue: &str,
        lanes: &[LaneDrafts],
        request_id: Option<&str>,
    ) -> Sent<Vec<Attempt<Vec<PushedItem>>>> {
        let request = PushRequest {
            request_id: request_id.map(id),
            items: convert::push_items(queue, lanes),
        };
        let sent = self.call(async |node| node.push(request).await).await;
        sent.and_then(|replies| Ok(self.pushed(&replies, lanes)))
    }

    async fn pop(&mut self, pop: &Pop<'_>) -> Sent<Claim> {
        let request = convert::pop_request(pop);
        let timeout = DEADLINE + request.wait.unwrap_or_default();
        self.send(pop.abandon_after.unwrap_or(timeout), async |node| {
            node.pop(request).await.map(convert::claim)
        })
        .await
    }

    async fn ack(
        &mut self,
        group: &str,
        targets: &[AckTarget],
        request_id: Option<&str>,
    ) -> Sent<Vec<Attempt<AckedItem>>> {
        let request = AckRequest {
            request_id: request_id.map(id),
            items: convert::ack_items(group, targets),
        };
        let sent = self.call(async |node| node.ack(request).await).await;
        sent.and_then(|replies| Ok(replies.iter().map(convert::acked_item).collect()))
    }

    async fn transact(&mut self, transfer: &Transfer) -> Sent<Vec<PushedItem>> {
        let request = TransactRequest {
            leases: Vec::new(),
            acks: convert::ack_items(transfer.group, &transfer.acks),
            pushes: convert::push_items(transfer.to, &transfer.lanes),
        };
        let sent = self.call(async |node| node.transact(request).await).await;
        sent.and_then(|reply| match reply.outcome {
            TransactOutcome::Committed { pushes, .. } => {
                let lanes: Attempt<Vec<_>> = self.pushed(&pushes, &transfer.lanes).into_iter().collect();
                Ok(lanes.expect("a committed transaction rejects no push").concat())
            }
            TransactOutcome::RolledBack(why) => Err(Failure::Refused(format!("rolled back: {why:?}"))),
        })
    }

    async fn extend(&mut self, lease_id: &str, seconds: u64, request_id: Option<&str>) -> Sent<u32> {
        let (request, lease) = (request_id.map(id), parse_id(lease_id));
        self.call(async move |node| Ok(node.extend(request, lease, seconds * 1000).await?.renewed))
            .await
    }

    async fn seek(
        &mut self,
        queue: &str,
        group: &str,
        lane: Option<&str>,
        to: SeekTo,
        request_id: &str,
    ) -> Sent<u32> {
        let request = SeekRequest {
            request_id: Some(id(request_id)),
            queue: queue.into(),
            group: group.into(),
            lane: lane.map(Into::into),
            to: match to {
                SeekTo::End => SeekTarget::End,
                SeekTo::Time(us) => SeekTarget::At(WallTime(us)),
            },
        };
        self.call(async |node| Ok(node.seek(request).await?.lanes)).await
    }

    async fn dead_letters(&mut self, queue: &str, skip: usize) -> Sent<Vec<DeadLetterSeen>> {
        let filter = DeadLetterFilter {
            queue: Some(queue.into()),
            group: None,
            limit: Self::PROFILE.page_rows,
            skip,
        };
        let sent = self.call(async |node| node.dead_letters(filter).await).await;
        sent.and_then(|rows| Ok(rows.iter().map(convert::dead_letter).collect()))
    }

    async fn replay(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<Replayed> {
        let (request, row) = (Some(id(request_id)), DeadLetterRef::Row(parse_id(&row.id)));
        let sent = self.call(async move |node| node.replay(request, row).await).await;
        sent.and_then(|reply| {
            let reply = reply.ok_or_else(not_found)?;
            Ok(Replayed {
                queue: reply.queue,
                lane: reply.lane_name,
                offset: reply.offset.0,
                message_id: reply.message_id.to_string(),
                transaction_id: reply.transaction_id,
            })
        })
    }

    async fn delete_dead_letter(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<()> {
        let (request, row) = (Some(id(request_id)), DeadLetterRef::Row(parse_id(&row.id)));
        let sent = self.call(async move |node| node.delete_dead_letters(request, row).await);
        sent.await
            .and_then(|deleted| (deleted == 1).then_some(()).ok_or_else(not_found))
    }

    async fn leased(&mut self, queue: &str) -> Sent<u64> {
        let queue = queue.to_owned();
        let sent = self.call(async move |node| node.queue(&queue).await).await;
        sent.and_then(|queue| Ok(queue.ok_or_else(not_found)?.counts.processing))
    }
}

impl SimBroker {
    /// Splits the replies to a push by lane.
    fn pushed(&self, mut replies: &[PushReply], lanes: &[LaneDrafts]) -> Vec<Attempt<Vec<PushedItem>>> {
        let mut results = Vec::new();
        for lane in lanes {
            let (own, rest) = replies.split_at(lane.drafts.len());
            replies = rest;
            let items = own.iter().zip(&lane.drafts);
            let items: Result<_, _> = items
                .map(|(reply, draft)| convert::pushed_item(reply, draft))
                .collect();
            results.push(items.map_err(|error| self.failure_of(error)));
        }
        results
    }
}

fn id(request_id: &str) -> RequestId {
    RequestId(request_id.into())
}

fn not_found() -> Failure {
    Failure::Refused("not found".to_owned())
}
