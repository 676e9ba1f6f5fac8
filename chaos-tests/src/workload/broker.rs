//! The workload's requests as calls of the Queen HTTP API.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use laneway_sim::oracle::history::{AckedItem, DeadLetterSeen, PushedItem, Record, Replayed, SeekTo};
use laneway_sim::workload::{
    AckTarget, Attempt, Broker, Claim, LaneDrafts, Pop, Profile, QUEUE_LEASE_SECONDS, QueuePlan, Sent,
    Transfer,
};
use rand::Rng;
use serde_json::{Value, json};

use super::client::{HttpBroker, Phase};
use super::wire::{self, group_parameter};
use crate::api::{self, PopQuery, PushBody, path_segment};

/// Extra time for the requests before and after the load.
const SETUP_WAIT_MS: u64 = 7000;

impl Broker for HttpBroker {
    const PROFILE: Profile = Profile {
        push_pause_ms: 2..=16,
        pop_pause_ms: 0..=6,
        listing_pause_ms: 200..=700,
        seek_pause_ms: 300..=3000,
        payload_bytes: |rng| match rng.random_range(0..2000) {
            0 => 1_200_000, // more than one log entry holds
            1..=10 => rng.random_range(60_000..200_000),
            _ => rng.random_range(60..600),
        },
        pushes_remembered: 1,
        single_acks_max: 6,
        acks_rest: true,
        page_rows: 1000,
        drain_seek_back_ms: 60_000,
        drain_max: Duration::from_secs(180),
    };

    fn now(&self) -> u64 {
        self.shared.recorder.now()
    }

    fn wall_ms(&self) -> u64 {
        crate::held::now_ms().expect("the clock is past 1970")
    }

    fn record(&self, record: Record) {
        match record {
            Record::Operation(operation) => self.shared.recorder.operation(operation),
            other => self.shared.recorder.record(&other),
        }
    }

    fn hang_up(&mut self) {
        self.close();
    }

    async fn may_work(&mut self) -> bool {
        let mut phase = self.shared.phase.clone();
        let phase = phase.wait_for(|phase| *phase != Phase::Down).await;
        phase.is_ok_and(|phase| *phase == Phase::Up)
    }

    async fn configure(&mut self, plan: &QueuePlan) -> Sent<()> {
        let body = json!({"queue": plan.name, "options": {
            "leaseTime": QUEUE_LEASE_SECONDS,
            "retryLimit": plan.retry_limit,
            "deadLetterQueue": plan.keeps_dead_letters,
            "dlqAfterMaxRetries": plan.keeps_dead_letters,
            "dedupWindowSeconds": plan.dedup_window_seconds,
            "retentionEnabled": plan.trims,
            "completedRetentionSeconds": u32::from(plan.trims),
        }});
        let (path, body) = ("/api/v1/configure", body.to_string().into());
        let sent = self.send(Method::POST, path, body, None, SETUP_WAIT_MS).await;
        sent.and_then(|_| Ok(()))
    }

    async fn push(
        &mut self,
        queue: &str,
        lanes: &[LaneDrafts],
        request_id: Option<&str>,
    ) -> Sent<Vec<Attempt<Vec<PushedItem>>>> {
        let mut body = PushBody::default();
        for lane in lanes {
            for draft in &lane.drafts {
                body.item(queue, &lane.lane, draft.transaction_id.as_deref(), &draft.payload);
            }
        }
        let count = body.items();
        let sent = self.post("/api/v1/push", body.finish(), request_id).await;
        self.read("push", sent, |items: Vec<api::PushedItem>| {
            let mut items = (items.len() == count).then_some(items.into_iter())?;
            let lanes = lanes
                .iter()
                .map(|lane| items.by_ref().take(lane.drafts.len()).collect());
            lanes.map(wire::pushed_lane).collect()
        })
    }

    async fn pop(&mut self, pop: &Pop<'_>) -> Sent<Claim> {
        let query = PopQuery {
            queue: pop.queue,
            lane: pop.lane,
            group: group_parameter(pop.group),
            mode: Some(if pop.only_new { "new" } else { "all" }),
            batch: pop.batch,
            lanes_max: pop.lanes_max.into(),
            wait_ms: pop.wait_ms,
            lease_seconds: pop.lease_seconds,
            auto_ack: pop.auto_ack,
        };
        self.abandon_after = pop.abandon_after;
        let sent = self.get(&query.path(), pop.wait_ms.unwrap_or(0)).await;
        if sent.result.as_ref().is_ok_and(Bytes::is_empty) {
            return sent.and_then(|_| Ok(wire::claim(api::PopAnswer::default())));
        }
        self.read("pop", sent, |answer| Some(wire::claim(answer)))
    }

    async fn ack(
        &mut self,
        group: &str,
        targets: &[AckTarget],
        request_id: Option<&str>,
    ) -> Sent<Vec<Attempt<AckedItem>>> {
        let count: usize = targets.iter().map(|target| target.items.len()).sum();
        let single = count == 1 && self.rng.random_bool(0.5);
        let (path, body) = wire::ack_request(group_parameter(group), targets, single);
        let sent = self.post(path, body, request_id).await;
        self.read("ack", sent, |items: Vec<api::AckedItem>| {
            let items = (items.len() == count).then_some(items.into_iter())?;
            items.enumerate().map(wire::acked_item).collect()
        })
    }

    async fn transact(&mut self, transfer: &Transfer) -> Sent<Vec<PushedItem>> {
        let body = wire::transaction_body(transfer);
        let sent = self.post("/api/v1/transaction", body, None).await;
        self.read("transaction", sent, |answer| wire::committed(answer, transfer))
            .and_then(|committed| committed)
    }

    async fn extend(&mut self, lease_id: &str, seconds: u64, request_id: Option<&str>) -> Sent<u32> {
        let path = format!("/api/v1/lease/{}/extend", path_segment(lease_id));
        let body = format!("{{\"seconds\":{seconds}}}");
        let sent = self.post(&path, body, request_id).await;
        self.read("extend", sent, |answer: api::ExtendAnswer| Some(answer.renewed))
    }

    async fn seek(
        &mut self,
        queue: &str,
        group: &str,
        lane: Option<&str>,
        to: SeekTo,
        request_id: &str,
    ) -> Sent<u32> {
        let mut path = format!(
            "/api/v1/consumer-groups/{}/queues/{}",
            path_segment(group),
            path_segment(queue)
        );
        if let Some(lane) = lane {
            path.push_str("/partitions/");
            path.push_str(&path_segment(lane));
        }
        path.push_str("/seek");
        let timestamp = match to {
            SeekTo::End => None,
            SeekTo::Time(at) => Some(api::format_ms(at / 1000)),
        };
        let body = match &timestamp {
            None => "{\"toEnd\":true}".to_owned(),
            Some(timestamp) => format!("{{\"timestamp\":\"{timestamp}\"}}"),
        };
        let sent = self.post(&path, body, Some(request_id)).await;
        self.read("seek", sent, |answer: api::SeekAnswer| {
            let expected = api::SeekAnswer {
                success: true,
                consumer_group: group.to_owned(),
                queue_name: queue.to_owned(),
                partition_name: lane.map(str::to_owned),
                seek_to_end: timestamp.is_none(),
                target_timestamp: timestamp,
                partitions_updated: answer.updated,
                updated: answer.updated,
            };
            (answer == expected).then_some(answer.updated)
        })
    }

    async fn dead_letters(&mut self, queue: &str, skip: usize) -> Sent<Vec<DeadLetterSeen>> {
        let (queue, limit) = (path_segment(queue), Self::PROFILE.page_rows);
        let path = format!("/api/v1/dlq?queue={queue}&limit={limit}&offset={skip}");
        let sent = self.get(&path, 0).await;
        self.read("dlq", sent, |page: api::DeadLetterPage| {
            Some(page.messages.iter().map(wire::dead_letter_seen).collect())
        })
    }

    async fn replay(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<Replayed> {
        let path = format!("{}/retry", wire::message_path(row));
        let sent = self.post(&path, "{}", Some(request_id)).await;
        self.read("replay", sent, |answer: api::ReplayAnswer| {
            (answer.dlq_id == row.id).then_some(Replayed {
                queue: answer.queue,
                lane: answer.partition,
                offset: answer.replayed_as.offset?,
                message_id: answer.replayed_as.message_id,
                transaction_id: answer.replayed_as.transaction_id,
            })
        })
    }

    async fn delete_dead_letter(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<()> {
        let (path, id) = (wire::message_path(row), Some(request_id));
        let sent = self.send(Method::DELETE, &path, Bytes::new(), id, 0).await;
        self.read("delete", sent, |answer: Value| {
            (answer["deleted"] == 1).then_some(())
        })
    }

    async fn leased(&mut self, queue: &str) -> Sent<u64> {
        let path = format!("/api/v1/resources/queues/{}", path_segment(queue));
        let sent = self.get(&path, SETUP_WAIT_MS).await;
        self.read("queue", sent, |queue: Value| {
            queue["totals"]["processing"].as_u64()
        })
    }
}
