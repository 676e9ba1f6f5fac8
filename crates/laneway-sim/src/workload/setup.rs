//! The start of a run: queues and groups are created, and each client gets a role.

use std::iter::repeat_n;
use std::time::Duration;

use tokio::time::Instant;

use super::{
    Broker, Client, Failure, GroupPlan, Pop, QueuePlan, consumer, holder, janitor, producer, seeker,
};
use crate::oracle::history::{QueueFacts, Record};

/// Longest time to set up one queue. Early requests can fail while leaders are elected.
const SETUP_MAX: Duration = Duration::from_secs(30);

/// Creates a queue, and registers all but its late groups before the first message.
pub async fn prepare<B: Broker>(client: &mut Client<B>, plan: &QueuePlan) -> Result<(), String> {
    let started = Instant::now();
    let check_time = |failure: Failure| match started.elapsed() < SETUP_MAX {
        true => Ok(()),
        false => Err(format!("cannot set up {}: {failure:?}", plan.name)),
    };
    while let Err(failure) = client.broker.configure(plan).await.result {
        check_time(failure)?;
        client.pause(20..=50).await;
    }
    client.broker.record(Record::Queue(QueueFacts {
        name: plan.name.to_owned(),
        retry_limit: plan.retry_limit,
        keeps_dead_letters: plan.keeps_dead_letters,
        dedup_window_seconds: plan.dedup_window_seconds,
    }));
    for group in plan.groups {
        while !group.late
            && let Err(failure) = client.pop(&Pop::of(plan, group)).await
        {
            check_time(failure)?;
            client.pause(20..=50).await;
        }
    }
    Ok(())
}

/// What one client does with a queue during the load phase.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    Producer,
    /// Replays and deletes dead letters.
    Janitor,
    Consumer(&'static GroupPlan),
    /// Keeps one lane leased.
    Holder(&'static GroupPlan),
    Seeker(&'static GroupPlan),
}

impl Role {
    /// The roles that start with the load or, if `late`, in the middle of it.
    pub fn all(plan: &QueuePlan, late: bool) -> Vec<Self> {
        let mut roles = Vec::new();
        if !late && plan.producers > 0 {
            roles.extend(repeat_n(Self::Producer, plan.producers as usize));
            roles.extend(plan.keeps_dead_letters.then_some(Self::Janitor));
        }
        for group in plan.groups.iter().filter(|group| group.late == late) {
            roles.extend(repeat_n(Self::Consumer(group), group.consumers as usize));
            roles.extend(group.holds_a_lane.then_some(Self::Holder(group)));
            roles.extend(group.sought.then_some(Self::Seeker(group)));
        }
        roles
    }

    /// Works until the load phase is over.
    pub async fn run<B: Broker>(self, client: Client<B>, plan: &QueuePlan) {
        match self {
            Self::Producer => producer::produce(client, plan).await,
            Self::Janitor => janitor::tend_dead_letters(client, plan).await,
            Self::Consumer(group) => consumer::consume(client, plan, group).await,
            Self::Holder(group) => holder::hold_a_lane(client, plan, group).await,
            Self::Seeker(group) => seeker::seek_now_and_then(client, plan, group).await,
        }
    }
}
