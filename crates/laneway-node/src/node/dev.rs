//! Carries out the faults of `laneway dev` for every protocol. Each uses only what a client could do too.

pub(crate) mod advance;
mod outage;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::command::ReleaseClaim;
use laneway_core::ids::{LaneId, LeaseId};
use laneway_core::reply::Reply;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::Node;
use crate::access::LaneObject;
use crate::dev::{Call, Decision, Event, Fault, Link, RequestKind};
use crate::lanes::plain::PlainCommand;
use crate::messages::{QueueRef, Receipt, ReceiveRequest, ReceivedMessage, SettleAction, SettleRequest};

/// The longest time for which `reorder` holds a message back.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// What remains of a lost delivery's lease, so that a test need not wait for the whole timeout.
const LOST_LEASE_SECONDS: u32 = 1;

/// Names and ids are cut to this length in the list of faults.
const NAME_BYTES_MAX: usize = 200;

/// A request that can get faults.
#[derive(Debug)]
pub struct DataRequest {
    pub kind: RequestKind,
    /// The queue or topic as the request names it, if it does.
    pub queue: Option<String>,
    /// Set if that is a message queue.
    pub message_queue: Option<QueueRef>,
    /// The id of its first message, if the client chose one.
    pub message: Option<String>,
    pub acks: Vec<DataAck>,
}

#[derive(Debug)]
pub enum DataAck {
    Lane {
        lane: LaneId,
        lease: LeaseId,
        group: String,
        transaction_id: String,
    },
    Message {
        queue: QueueRef,
        receipt: Receipt,
        /// The ack also succeeds after its lease has ended, as in SQS.
        is_lenient: bool,
    },
    /// The protocol rejects this one itself, if [`Injection::decision`] says so.
    Own(String),
}

impl DataAck {
    /// The same for every delivery of the message.
    fn key(&self) -> u64 {
        let text = match self {
            Self::Lane {
                lane,
                group,
                transaction_id,
                ..
            } => format!("{lane} {group:?} {transaction_id}"),
            Self::Message { receipt, .. } => format!("{:?}", receipt.position),
            Self::Own(id) => id.clone(),
        };
        xxh3_64(text.as_bytes())
    }
}

/// The faults of one request. The protocol applies `overload`, and calls [`Self::delay`] and
/// [`Self::loses_response`].
#[derive(Debug)]
pub struct Injection {
    pub decision: Decision,
    link: Arc<Link>,
    queue: String,
    message: Option<String>,
    /// Dropping the sender makes the task release the message that `reorder` holds back.
    held: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Injection {
    async fn record(&self, fault: Fault, message: Option<&str>, detail: &str) {
        let event = Event {
            fault,
            queue: self.queue.clone(),
            message: message.map(shortened),
            detail: detail.to_owned(),
        };
        let (queue, message_id) = (&event.queue, event.message.as_deref());
        tracing::info!(fault = fault.name(), queue, message_id, detail, "fault injected");
        drop(self.link.call::<()>(Call::Record(event)).await);
    }

    /// Waits if the request is `slow`.
    pub async fn delay(&mut self) {
        if let Some((release, released)) = self.held.take() {
            drop(release);
            drop(released.await);
        }
        if let Some(ms) = self.decision.delay_ms {
            let detail = format!("the response waited {ms} ms");
            self.record(Fault::Slow, self.message.as_deref(), &detail).await;
            sleep(Duration::from_millis(ms.into())).await;
        }
    }

    /// Whether to close the connection instead of confirming a write.
    pub async fn loses_response(&self) -> bool {
        if self.decision.loses_response {
            let detail = "the write was applied, and its connection closed";
            self.record(Fault::LostResponse, self.message.as_deref(), detail)
                .await;
        }
        self.decision.loses_response
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

impl Node {
    /// Makes this a node of `laneway dev`.
    pub async fn attach_dev(&self, link: Arc<Link>) {
        let link = self.inner.dev.get_or_init(|| link);
        drop(link.call::<()>(Call::Serving).await);
    }

    #[inline]
    pub fn dev(&self) -> Option<&Arc<Link>> {
        self.inner.dev.get()
    }

    /// Decides a request's faults, and ends the leases whose acks are to be rejected.
    pub fn inject(&self, request: DataRequest) -> BoxFuture<'_, Option<Injection>> {
        Box::pin(async move {
            let link = Arc::clone(self.dev()?);
            let queue = shortened(&self.queue_name(&request).await.unwrap_or_default());
            let decide = Call::Decide {
                queue: queue.clone(),
                kind: request.kind,
                acks: request.acks.iter().map(DataAck::key).collect(),
            };
            let mut injection = Injection {
                decision: link.call(decide).await.ok()?,
                link,
                queue,
                message: request.message,
                held: None,
            };
            if let Some(ack) = request.acks.first()
                && injection.decision != Decision::default()
            {
                injection.message = self.message_id(ack).await;
            }
            if let Some(status) = injection.decision.overload {
                let detail = format!("the request was refused with {status}");
                injection
                    .record(Fault::Overload, injection.message.as_deref(), &detail)
                    .await;
            }
            for ack in injection
                .decision
                .repeats
                .iter()
                .filter_map(|at| request.acks.get(*at))
            {
                let id = self.message_id(ack).await;
                if self.end_lease(ack).await {
                    let detail = "its lease ended before its ack, so it is delivered again";
                    injection.record(Fault::Repeat, id.as_deref(), detail).await;
                }
            }
            if let Some(queue) = request.message_queue.filter(|_| injection.decision.reorders)
                && let Some(first) = self.hold_first(&queue).await
            {
                let id = first.message.id.to_string();
                injection
                    .record(Fault::Reorder, Some(&id), "later messages overtook it")
                    .await;
                let ((release, released), node) = (oneshot::channel(), self.clone());
                let task = tokio::spawn(async move {
                    drop(timeout(HOLD_MAX, released).await);
                    node.release_messages(&queue, vec![first.receipt.to_string()])
                        .await;
                });
                injection.held = Some((release, task));
            }
            Some(injection)
        })
    }

    /// Ids differ from run to run, so requests are counted under their queue's name.
    async fn queue_name(&self, request: &DataRequest) -> Option<String> {
        let queue = match (request.acks.first(), &request.message_queue) {
            (Some(DataAck::Lane { lane, .. }), _) => {
                let owners = self.access().owning_queues(&[LaneObject::Lane(*lane)]).await;
                return owners.ok()??.pop_first();
            }
            (Some(DataAck::Message { queue, .. }), _) | (_, Some(queue)) => queue,
            _ => return request.queue.clone(),
        };
        let found = self.message_queues().resolve(queue).await.ok();
        found
            .map(|queue| queue.name.clone())
            .or_else(|| request.queue.clone())
    }

    async fn message_id(&self, ack: &DataAck) -> Option<String> {
        match ack {
            DataAck::Lane {
                transaction_id: id, ..
            }
            | DataAck::Own(id) => Some(id.clone()),
            DataAck::Message { receipt, .. } => Some(self.inner.messages.id_of(*receipt).await?.to_string()),
        }
    }

    /// Returns whether there was a lease to end. Unlike an expiry, this costs the message no attempt.
    async fn end_lease(&self, ack: &DataAck) -> bool {
        match ack {
            DataAck::Lane { lane, lease, .. } => {
                let release = PlainCommand::Release(ReleaseClaim {
                    lease_id: *lease,
                    lanes: vec![(*lane, None)],
                });
                let released = self.inner.router.at_slot(lane.slot(), release).await;
                released.is_ok_and(|reply| reply.answer == Reply::Released(1))
            }
            DataAck::Message {
                queue,
                receipt,
                is_lenient,
            } => self.inner.messages.end_lease(queue, *receipt, *is_lenient).await,
            DataAck::Own(_) => true,
        }
    }

    /// Leases the next message of a standard queue, if another one is ready to overtake it.
    async fn hold_first(&self, queue: &QueueRef) -> Option<ReceivedMessage> {
        let messages = self.message_queues();
        let row = messages.resolve(queue).await.ok()?;
        // A receive would use up a limit, and priorities are an order that applications may rely on.
        if row.is_fifo() || row.needs_grants() || row.limits_groups() {
            return None;
        }
        let next = ReceiveRequest {
            wait_seconds: Some(0),
            visibility_seconds: Some(10),
            ..ReceiveRequest::default()
        };
        let first = messages.receive(queue, next.clone(), None).await.ok()?.pop()?;
        let second = messages
            .receive(queue, next, None)
            .await
            .unwrap_or_default()
            .pop();
        let unwanted = second.as_ref().unwrap_or(&first).receipt.to_string();
        self.release_messages(queue, vec![unwanted]).await;
        second.map(|_| first)
    }

    /// Whether the response to a receive is to leave out all these deliveries, each a message's id with its
    /// receipt. Their leases then expire.
    pub async fn loses_deliveries(
        &self,
        injection: &Injection,
        queue: &QueueRef,
        deliveries: Vec<(&str, &str)>,
    ) -> bool {
        let decide = Call::DecideLoss {
            queue: injection.queue.clone(),
            messages: deliveries.iter().map(|(id, _)| xxh3_64(id.as_bytes())).collect(),
        };
        if deliveries.is_empty() || !injection.link.call(decide).await.unwrap_or(false) {
            return false;
        }
        let mut receipts = Vec::new();
        for (id, receipt) in deliveries {
            let detail = "it was leased, and never reached its consumer";
            injection.record(Fault::LostDelivery, Some(id), detail).await;
            let seconds = LOST_LEASE_SECONDS;
            receipts.push((receipt.to_owned(), SettleAction::Visibility { seconds }));
        }
        let request = SettleRequest {
            receipts,
            lenient: false,
            extras: Vec::new(),
        };
        drop(self.message_queues().settle(queue, request, None).await);
        true
    }

    /// If this fails, their visibility timeout returns them.
    pub async fn release_messages(&self, queue: &QueueRef, receipts: Vec<String>) {
        let receipts = receipts
            .into_iter()
            .map(|receipt| (receipt, SettleAction::Release));
        let request = SettleRequest {
            receipts: receipts.collect(),
            lenient: false,
            extras: Vec::new(),
        };
        drop(self.message_queues().settle(queue, request, None).await);
    }
}
