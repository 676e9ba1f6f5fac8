//! Delivers a batch from one subscription's backlog, and gives up on the copies that are undeliverable.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::messages::consumer::Outcome;
use laneway_node::messages::{
    DeadLetterInfo, Error, ErrorCode, Messages, Queue, QueueRef, ResourceId, SettleAction, WallTime,
};
use laneway_webhook::Post;

use crate::fan_out::{Destination, is_permanent};
use crate::queues::{as_source, named};
use crate::record::{Delivery, Notification};
use crate::topics::Topics;
use crate::types::{Endpoint, Subscription};

const POST_TIMEOUT: Duration = Duration::from_secs(15);

/// How one attempt ended.
#[derive(Clone, PartialEq, Eq)]
enum Verdict {
    Done,
    /// The URL failed, and is tried again after this many seconds.
    RetryAfter(u32),
    /// The queue is full or slow, or the fault is ours. It costs no attempt.
    Wait,
    /// Holds the reason.
    Undeliverable(String),
}

impl Verdict {
    fn wait_unless_old(delivery: Delivery<'_>, now: WallTime, reason: String) -> Self {
        if is_old(delivery, now) {
            Self::Undeliverable(reason)
        } else {
            Self::Wait
        }
    }
}

/// An undeliverable copy that no dead-letter queue has taken yet.
struct Failed<'a> {
    copy: Delivery<'a>,
    info: DeadLetterInfo,
    verdict: &'a mut Verdict,
}

/// A copy that still fails at this age is undeliverable.
fn is_old(delivery: Delivery<'_>, now: WallTime) -> bool {
    let published = delivery.notification.stamp.published;
    published.plus_seconds(Messages::TOPIC_BACKLOG_SECONDS) < now
}

impl Topics {
    pub(crate) async fn deliver_backlog(
        &self,
        project: &str,
        (id, backlog): (ResourceId, &Queue),
        batch: &[Notification],
    ) -> Outcome {
        // Each record of a backlog has one target.
        let deliveries: Vec<_> = batch.iter().flat_map(Notification::deliveries).collect();
        let mut verdicts = vec![Verdict::Done; batch.len()];
        match self.find_subscription(project, id).await {
            Err(_) => return Outcome::stalled(batch.len()),
            Ok(None) => {}
            Ok(Some(subscription)) => {
                verdicts = match &subscription.endpoint {
                    Endpoint::Queue(name) | Endpoint::LaneQueue(name) => {
                        self.retry_queue(&subscription, name, &deliveries).await
                    }
                    Endpoint::Url(url) => {
                        let mut posts = Vec::new();
                        for delivery in &deliveries {
                            posts.push(self.post(&subscription, url, *delivery));
                        }
                        join_all(posts).await
                    }
                };
                self.give_up(&subscription, backlog, &deliveries, &mut verdicts)
                    .await;
            }
        }
        let action = |verdict: &Verdict| match *verdict {
            Verdict::Done | Verdict::Undeliverable(_) => SettleAction::Ack,
            Verdict::Wait => SettleAction::Release,
            Verdict::RetryAfter(seconds) => SettleAction::Nack {
                delay_seconds: Some(seconds),
                error: None,
            },
        };
        Outcome {
            actions: verdicts.iter().map(action).collect(),
            is_stalled: verdicts.contains(&Verdict::Wait),
        }
    }

    async fn retry_queue(
        &self,
        subscription: &Subscription,
        name: &str,
        deliveries: &[Delivery<'_>],
    ) -> Vec<Verdict> {
        let results = self
            .send_to_subscriber(&subscription.topic.project, &subscription.endpoint, deliveries)
            .await;
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            self.report(
                &subscription.topic,
                subscription.id,
                format!("queue {name}: {error}"),
            );
        }
        let verdict = |(result, delivery): (&Result<_, _>, &Delivery<'_>)| match result {
            Ok(()) => Verdict::Done,
            Err(error) if is_permanent(error) => Verdict::Undeliverable(format!("queue {name}: {error}")),
            Err(error) => {
                Verdict::wait_unless_old(*delivery, self.messages().now(), format!("queue {name}: {error}"))
            }
        };
        let verdicts: Vec<_> = results.iter().zip(deliveries).map(verdict).collect();
        let is_slow = verdicts.contains(&Verdict::Wait);
        self.0.failures.set_slow(subscription.id, is_slow);
        verdicts
    }

    async fn post(&self, subscription: &Subscription, url: &str, delivery: Delivery<'_>) -> Verdict {
        let (mut headers, body) =
            match Box::pin(self.for_url(&subscription.topic.project, delivery, url)).await {
                Ok(request) => request,
                Err(error) => {
                    self.report(&subscription.topic, subscription.id, error.message.clone());
                    return Verdict::wait_unless_old(delivery, self.messages().now(), error.message);
                }
            };
        headers.push(("content-type", self.content_type(subscription)));
        let post = Post {
            project: &subscription.topic.project,
            subscription: subscription.id,
            url,
            headers,
            body,
            timeout: POST_TIMEOUT,
        };
        let is_confirmation = delivery.notification.record.token.is_some();
        let Err(error) = Box::pin(self.0.options.outbound.post(post)).await else {
            self.counters()
                .delivered
                .fetch_add(u64::from(!is_confirmation), Relaxed);
            return Verdict::Done;
        };
        self.report(&subscription.topic, subscription.id, error.message.clone());
        let of_topic = || self.directory().topic(&subscription.topic)?.value.settings.retry;
        let policy = subscription.settings.retry.or_else(of_topic).unwrap_or_default();
        let verdict = match policy.delay_after(delivery.notification.receive_count) {
            _ if error.is_local => Verdict::wait_unless_old(delivery, self.messages().now(), error.message),
            Some(seconds) => Verdict::RetryAfter(seconds.max(error.retry_after_seconds.unwrap_or(0))),
            None => Verdict::Undeliverable(error.message),
        };
        if is_confirmation && matches!(verdict, Verdict::Undeliverable(_)) {
            return Verdict::Done;
        }
        verdict
    }

    /// Moves the undeliverable copies to the subscription's dead-letter queue, or else to the topic's
    /// implicit one. Those that neither takes are counted as dropped.
    async fn give_up(
        &self,
        subscription: &Subscription,
        backlog: &Queue,
        deliveries: &[Delivery<'_>],
        verdicts: &mut [Verdict],
    ) {
        let mut failed = Vec::new();
        for (&copy, verdict) in deliveries.iter().zip(verdicts) {
            if let Verdict::Undeliverable(reason) = verdict {
                let info = DeadLetterInfo {
                    source: backlog.id,
                    source_name: format!("{}:{}", subscription.topic.name, subscription.id),
                    // The time of the append takes its place.
                    at: WallTime(0),
                    reason: std::mem::take(reason),
                    receive_count: copy.notification.receive_count,
                };
                failed.push(Failed { copy, info, verdict });
            }
        }
        let Subscription { topic, settings, .. } = subscription;
        if let Some(name) = settings.dead_letter_queue.as_ref().filter(|_| !failed.is_empty()) {
            failed = self
                .dead_letter(&named(&topic.project, name), failed, is_permanent)
                .await;
        }
        if !failed.is_empty() && !settings.drops_failed_copies() {
            failed = Box::pin(self.keep_for_topic(subscription, failed)).await;
        }
        self.counters().dropped.fetch_add(failed.len() as u64, Relaxed);
        let old = failed
            .iter()
            .filter(|one| is_old(one.copy, self.messages().now()));
        self.messages().note_expired_copies(backlog, old.count() as u64);
    }

    /// Like [`Self::dead_letter`], with the topic's implicit dead-letter queue.
    async fn keep_for_topic<'a>(
        &self,
        subscription: &Subscription,
        mut failed: Vec<Failed<'a>>,
    ) -> Vec<Failed<'a>> {
        match self
            .messages()
            .keep_failed_copies(as_source(&subscription.topic))
            .await
        {
            Ok(Some(queue)) => {
                // If it has just been deleted, the next attempt creates it again.
                let is_final = |error: &Error| is_permanent(error) && error.code != ErrorCode::QueueNotFound;
                return self.dead_letter(&QueueRef::from(&*queue), failed, is_final).await;
            }
            Ok(None) => {}
            Err(error) => {
                let text = format!("cannot create a queue for undeliverable copies: {error}");
                self.report(&subscription.topic, subscription.id, text);
                failed.drain(..).for_each(|one| *one.verdict = Verdict::Wait);
            }
        }
        failed
    }

    /// Sends the copies to a dead-letter queue, and returns those that it has rejected for good. After any
    /// other error, such as a full queue, a copy waits in its backlog.
    async fn dead_letter<'a>(
        &self,
        queue: &QueueRef,
        failed: Vec<Failed<'a>>,
        is_final: fn(&Error) -> bool,
    ) -> Vec<Failed<'a>> {
        let copies: Vec<_> = failed.iter().map(|one| one.copy).collect();
        let infos: Vec<_> = failed.iter().map(|one| one.info.clone()).collect();
        let results = self
            .send_copies(queue, &copies, Destination::DeadLetterQueue(&infos))
            .await;
        let mut rejected = Vec::new();
        for (result, one) in results.into_iter().zip(failed) {
            match result {
                Ok(()) => drop(self.counters().dead_lettered.fetch_add(1, Relaxed)),
                Err(error) if is_final(&error) => rejected.push(one),
                Err(_) => *one.verdict = Verdict::Wait,
            }
        }
        rejected
    }
}
