//! Consumers: they complete, fail, give back, stall past the lease, extend, walk away, and repeat their acks.

use std::time::Duration;

use rand::Rng;

use super::courier::forward;
use super::plan::LEASE_SECONDS_MAX;
use super::{
    AckTarget, Broker, Claim, ClaimedLane, Client, Failure, GroupPlan, Habit, Pop, QueuePlan, lane_name,
};
use crate::oracle::history::AckStatus;

/// Share of claims handled after the group's habit, in percent.
const HABIT_PERCENT: u32 = 60;

/// Share of pops that consumers which die do not see the end of, in percent.
const DIES_WAITING_PERCENT: u32 = 25;

/// How long patient consumers ask to be parked, in milliseconds.
const WAIT_MS: std::ops::Range<u64> = 1500..6000;

/// Consumes until the load is over.
pub(super) async fn consume<B: Broker>(mut client: Client<B>, plan: &QueuePlan, group: &GroupPlan) {
    while client.broker.may_work().await {
        let auto_ack = client.chance(group.auto_ack_percent);
        let lease_seconds = client
            .chance(70)
            .then(|| client.rng.random_range(1..=LEASE_SECONDS_MAX));
        let lane = client
            .chance(15)
            .then(|| lane_name(client.rng.random_range(0..plan.lanes)));
        let mut pop = Pop {
            lane: lane.as_deref(),
            batch: client.rng.random_range(1..=20),
            lanes_max: client.rng.random_range(1..=4),
            wait_ms: wait_ms(&mut client, group),
            lease_seconds,
            auto_ack,
            ..Pop::of(plan, group)
        };
        let dies = group.habit == Habit::Die;
        if dies && client.chance(DIES_WAITING_PERCENT) {
            let ms = client.rng.random_range(1..=pop.wait_ms.unwrap_or(50));
            pop.abandon_after = Some(Duration::from_millis(ms));
            let _ = client.pop(&pop).await;
            client.broker.hang_up();
            continue;
        }
        let lease_ms = pop.lease_ms();
        if let Ok(claim) = client.pop(&pop).await
            && !claim.lease_id.is_empty()
        {
            if let Some(to) = group.forwards {
                forward(&mut client, plan, group, to, claim, lease_ms).await;
                continue;
            }
            Handling {
                client: &mut client,
                plan,
                group,
                claim,
                lease_ms,
            }
            .run()
            .await;
        }
        client.pause(B::PROFILE.pop_pause_ms).await;
    }
}

/// How long a pop asks to be parked.
fn wait_ms<B: Broker>(client: &mut Client<B>, group: &GroupPlan) -> Option<u64> {
    match group.habit {
        Habit::Wait => Some(client.rng.random_range(WAIT_MS)),
        _ => client.chance(75).then(|| client.rng.random_range(100..900)),
    }
}

/// One claim in one consumer's hands.
struct Handling<'a, B> {
    client: &'a mut Client<B>,
    plan: &'a QueuePlan,
    group: &'a GroupPlan,
    claim: Claim,
    lease_ms: u64,
}

impl<B: Broker> Handling<'_, B> {
    async fn run(mut self) {
        let lanes = std::mem::take(&mut self.claim.lanes);
        let poisoned = lanes
            .iter()
            .any(|lane| lane.messages.iter().any(|message| message.poison));
        let choice = match self.group.fails && poisoned && self.client.chance(85) {
            true => 0,
            false => self.choice(),
        };
        match choice {
            0..45 => {
                let targets: Vec<_> = lanes.iter().map(|lane| self.verdict(lane)).collect();
                self.ack(&targets).await;
            }
            45..58 => self.one_by_one(&lanes).await,
            58..68 => {
                for lane in &lanes {
                    let last = self
                        .claim
                        .complete(lane, &lane.messages[lane.messages.len() - 1..]);
                    self.ack(&[last]).await;
                }
            }
            68..76 => self.extend_then_complete(&lanes).await,
            76..83 => self.stall_then_complete(&lanes).await,
            83..86 => self.client.broker.hang_up(), // walks away; the lease runs out
            86..88 if self.group.bare_acks => {
                let mut bare = self.claim.complete(&lanes[0], &lanes[0].messages);
                bare.lease_id = None;
                self.ack(&[bare]).await;
            }
            _ => {
                for lane in &lanes {
                    let target = self.signal(lane);
                    self.ack(&[target]).await;
                }
            }
        }
    }

    /// One of the hundred ways to handle a claim, by the group's habit.
    fn choice(&mut self) -> u32 {
        let often = match self.group.habit {
            Habit::All => 0..100,
            Habit::Work => 0..83,
            Habit::Fail => 86..100,
            Habit::Wait => 0..58,
            Habit::Die => 83..86,
        };
        let always = [Habit::All, Habit::Work].contains(&self.group.habit);
        match always || self.client.chance(HABIT_PERCENT) {
            true => self.client.rng.random_range(often),
            false => self.client.rng.random_range(0..100),
        }
    }

    /// What a handler would say of a lane: all completed, but a poisoned message fails and stops it there.
    fn verdict(&mut self, lane: &ClaimedLane) -> AckTarget {
        let poisoned = lane.messages.iter().position(|message| message.poison);
        match poisoned {
            Some(at) if self.group.fails && self.client.chance(90) => {
                let mut target = self.claim.complete(lane, &lane.messages[..=at]);
                let item = target
                    .items
                    .last_mut()
                    .expect("the range holds the poisoned message");
                item.status = AckStatus::Failed;
                item.error = Some("poisoned".to_owned());
                target
            }
            _ => self.claim.complete(lane, &lane.messages),
        }
    }

    /// A prefix completed, then a signal; now and then messages above it completed too.
    fn signal(&mut self, lane: &ClaimedLane) -> AckTarget {
        let at = self.client.rng.random_range(0..lane.messages.len());
        let status = match (self.group.fails, self.client.rng.random_range(0..10)) {
            (true, 0) => AckStatus::Dlq,
            (true, 1..7) => AckStatus::Failed,
            _ => AckStatus::Retry,
        };
        let whole = self.client.chance(30);
        let end = if whole { lane.messages.len() } else { at + 1 };
        let mut target = self.claim.complete(lane, &lane.messages[..end]);
        target.items[at].status = status;
        if status != AckStatus::Retry && self.client.chance(70) {
            target.items[at].error = Some(format!(
                "said no to {}",
                lane.messages[at].delivery.transaction_id
            ));
        }
        if self.client.chance(25) {
            // Leaves the messages before the signal unacknowledged.
            target.items.drain(..at);
        }
        target
    }

    async fn one_by_one(&mut self, lanes: &[ClaimedLane]) {
        let singles = B::PROFILE.single_acks_max;
        for lane in lanes {
            for at in 0..lane.messages.len().min(singles) {
                let target = self.claim.complete(lane, &lane.messages[at..=at]);
                if !self.ack(&[target]).await {
                    break;
                }
            }
            if B::PROFILE.acks_rest && lane.messages.len() > singles {
                let rest = self.claim.complete(lane, &lane.messages[singles..]);
                self.ack(&[rest]).await;
            }
        }
    }

    /// Extends before the deadline, works on beyond the first deadline, completes under the second.
    async fn extend_then_complete(&mut self, lanes: &[ClaimedLane]) {
        tokio::time::sleep(Duration::from_millis(self.lease_ms / 2)).await;
        let seconds = self.client.rng.random_range(2..=LEASE_SECONDS_MAX);
        let request_id = self.client.chance(50).then(|| self.client.request_id());
        let mut attempts = 0;
        let lease_id = self.claim.lease_id.clone();
        while self.client.broker.may_work().await {
            let attempt = self
                .client
                .extend(&lease_id, seconds, request_id.as_deref())
                .await;
            if !self.client.retries(&attempt, &mut attempts) {
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(self.lease_ms / 2 + 300)).await;
        for lane in lanes {
            let target = self.claim.complete(lane, &lane.messages);
            self.ack(&[target]).await;
        }
    }

    /// Works longer than the lease; its ack comes late and must change nothing.
    async fn stall_then_complete(&mut self, lanes: &[ClaimedLane]) {
        let beyond_ms = self.client.rng.random_range(0..600);
        tokio::time::sleep(Duration::from_millis(self.lease_ms + beyond_ms)).await;
        for lane in lanes {
            let target = self.claim.complete(lane, &lane.messages);
            self.ack(&[target]).await;
        }
    }

    /// Acks until the outcome is known or the client gives up; true when every item was accepted. A known ack
    /// is now and then sent again: the repeat must change nothing.
    async fn ack(&mut self, targets: &[AckTarget]) -> bool {
        let (plan, group) = (self.plan, self.group);
        let request_id = self.client.chance(60).then(|| self.client.request_id());
        let mut attempts = 0;
        while self.client.broker.may_work().await {
            match self
                .client
                .ack(plan.name, group.name, targets, request_id.as_deref())
                .await
            {
                Ok(items) => {
                    if self.client.chance(4) {
                        let again = request_id.as_deref().filter(|_| self.client.rng.random_bool(0.5));
                        let _ = self.client.ack(plan.name, group.name, targets, again).await;
                    }
                    return items.iter().all(|item| item.success);
                }
                Err(Failure::NotSent) => {}
                Err(_) if self.client.tries_again(&mut attempts) => {}
                Err(_) => break,
            }
        }
        false
    }
}
