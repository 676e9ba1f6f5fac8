//! Acknowledging a message with sends, KV writes and timers in one commit.

use std::ops::RangeBounds;
use std::sync::atomic::Ordering::SeqCst;

use laneway_wire::state::{KvOperation, TimerOperation};
use laneway_wire::{PushItem, Text};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::Message;
use super::recording::{Commit, RecordedSend};
use super::store::Store;
use crate::failover::RETRY_TIMEOUT;
use crate::handle::Kind;
use crate::producer::SendMessage;
use crate::state::{kv, timers};
use crate::{Client, Conflict, Expiry, LanewayError, NewMessage, NewTimer, Permit, Push, Queue};

/// Acknowledges a message, sends to queues of either kind, and changes keys and timers, all or nothing.
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction<'a> {
    message: &'a Message,
    sends: Vec<(Queue, NewMessage)>,
    /// A value that has no JSON form fails the commit.
    kv: Vec<Result<KvOperation, LanewayError>>,
    timers: Vec<TimerOperation>,
}

#[derive(Debug)]
enum Outgoing {
    Push(Push),
    Message { queue: String, message: NewMessage },
}

impl Message {
    /// Begins a transaction that acknowledges this message. Once it commits, the handler's result is ignored.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// // A handler gets its message from the worker. This one records its commits.
    /// let (message, recording) = cluster.lane_queue("orders").test_message(NewMessage::json(&20)?);
    /// let invoices = cluster.lane_queue("invoices");
    /// message.transaction().send(&invoices, NewMessage::json(&20)?).commit().await?;
    /// assert_eq!(recording.commits().len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn transaction(&self) -> Transaction<'_> {
        Transaction {
            message: self,
            sends: Vec::new(),
            kv: Vec::new(),
            timers: Vec::new(),
        }
    }
}

#[derive(Serialize)]
struct Request<'a> {
    operations: Vec<Operation<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kv: Vec<KvOperation>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    timers: Vec<TimerOperation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    success: bool,
    reason: Option<String>,
    error: Option<String>,
    failed_index: Option<usize>,
    kv_reason: Option<String>,
    version: Option<u64>,
    value: Option<Box<RawValue>>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Operation<'a> {
    Ack {
        transaction_id: &'a str,
        partition_id: &'a str,
        lease_id: &'a str,
        consumer_group: Option<&'a str>,
    },
    Push {
        items: [PushItem<'a>; 1],
    },
    AckMessage {
        queue: &'a str,
        receipt: &'a str,
    },
    SendMessage {
        queue: &'a str,
        message: SendMessage<'a>,
    },
}

impl Outgoing {
    /// Fails if the middleware refuses the message, or its kind of queue cannot store it.
    async fn new(queue: &Queue, message: NewMessage) -> Result<Self, LanewayError> {
        let message = queue.apply_middleware(message).await?;
        match queue.kind {
            Kind::Lane => message.into_push(&queue.name).map(Self::Push),
            Kind::Message => Ok(Self::Message {
                queue: queue.name.to_string(),
                message: message.for_transaction(),
            }),
        }
    }

    fn operation(&self) -> Operation<'_> {
        match self {
            Self::Push(push) => Operation::Push {
                items: [PushItem {
                    queue: Text::from(push.queue.as_str()),
                    partition: push.lane.as_deref().map(Text::from),
                    payload: &push.payload,
                    transaction_id: push.transaction_id.as_deref().map(Text::from),
                }],
            },
            Self::Message { queue, message } => Operation::SendMessage {
                queue,
                message: message.encode(),
            },
        }
    }

    fn into_recorded(self) -> Result<RecordedSend, LanewayError> {
        Ok(match self {
            Self::Push(push) => RecordedSend {
                queue: push.queue,
                lane: push.lane,
                body: push.payload.get().to_owned(),
                options: serde_json::json!({ "dedupId": push.transaction_id }),
            },
            Self::Message { queue, message } => {
                let row = message.into_outbox_row()?;
                RecordedSend {
                    queue,
                    lane: row.key,
                    body: row.body,
                    options: row.options,
                }
            }
        })
    }
}

impl<'a> Transaction<'a> {
    /// Adds a message to push. If only a message queue has the name, it goes there, with its lane as the
    /// group.
    pub fn push(self, push: Push) -> Self {
        let queue = self.message.lease.worker.queue.cluster.lane_queue(&push.queue);
        self.send(&queue, NewMessage::from_push(push))
    }

    /// Adds a message for a queue of either kind. A dedup id that the queue already has fails the commit with
    /// `duplicate`.
    pub fn send(mut self, queue: &Queue, message: NewMessage) -> Self {
        self.sends.push((queue.clone(), message));
        self
    }

    /// Adds a [`Kv::put`](crate::Kv::put).
    pub fn kv_put(
        self,
        namespace: &str,
        key: &str,
        value: &(impl Serialize + ?Sized),
        expiry: Expiry,
        expect: Option<u64>,
    ) -> Self {
        self.require(kv::put(namespace, key, value, expiry, expect))
    }

    /// Adds a [`Kv::put_if_absent`](crate::Kv::put_if_absent).
    pub fn kv_put_if_absent(
        self,
        namespace: &str,
        key: &str,
        value: &(impl Serialize + ?Sized),
        expiry: Expiry,
    ) -> Self {
        self.kv_put(namespace, key, value, expiry, Some(0))
    }

    /// Adds a [`Kv::delete`](crate::Kv::delete). Without `expect`, the key may be missing.
    pub fn kv_delete(mut self, namespace: &str, key: &str, expect: Option<u64>) -> Self {
        let mut delete = kv::operation("delete", namespace, key, expect);
        delete.required = Some(expect.is_some());
        self.kv.push(Ok(delete));
        self
    }

    /// Adds a [`Kv::incr`](crate::Kv::incr).
    pub fn kv_incr(
        self,
        namespace: &str,
        key: &str,
        delta: i64,
        expiry: Expiry,
        bounds: impl RangeBounds<i64>,
    ) -> Self {
        self.require(Ok(kv::incr(namespace, key, delta, expiry, &bounds)))
    }

    /// Commits only while `permit` is held. The borrow prevents a renewal, which would change the token.
    pub fn guard(self, permit: &'a Permit) -> Self {
        self.require(Ok(permit.guard()))
    }

    /// Adds a [`Timers::schedule`](crate::Timers::schedule).
    pub fn schedule(mut self, queue: &str, timer: NewTimer) -> Self {
        self.timers.push(timer.operation(queue));
        self
    }

    /// Adds a [`Timers::cancel`](crate::Timers::cancel). The timer may be missing.
    pub fn cancel_timer(mut self, queue: &str, key: &str) -> Self {
        self.timers.push(timers::cancel(queue, key));
        self
    }

    /// Like [`Self::try_commit`], but a conflict is an error, with the code `kv_precondition` or `lock_lost`.
    pub async fn commit(self) -> Result<(), LanewayError> {
        Ok(self.try_commit().await??)
    }

    /// Commits, unless a KV condition or a guard fails. The message is then still the handler's to settle.
    ///
    /// Transient failures are retried for up to a minute, if that cannot commit twice. Return an error from
    /// the handler, also one with an unknown outcome: the message comes again only if nothing was committed.
    pub async fn try_commit(self) -> Result<Result<(), Conflict>, LanewayError> {
        let (lease, index) = (&self.message.lease, self.message.index);
        if lease.worker.batch_size.is_some() {
            return Err(LanewayError::invalid(
                "a batch handler cannot commit a transaction",
            ));
        }
        let (queue, receipt) = (&lease.worker.queue, &lease.receipts[index]);
        let ack = match queue.kind {
            Kind::Lane => Operation::Ack {
                transaction_id: receipt,
                partition_id: &lease.lane_id,
                lease_id: &lease.id,
                consumer_group: lease.worker.group.as_deref(),
            },
            Kind::Message => Operation::AckMessage {
                queue: &queue.name,
                receipt,
            },
        };
        let mut sends = Vec::new();
        for (queue, message) in self.sends {
            sends.push(Outgoing::new(&queue, message).await?);
        }
        let kv = self.kv.into_iter().collect::<Result<_, _>>()?;
        if Store::existing(self.message).is_some_and(|store| store.verdict().is_some()) {
            let text = "the job waits or has failed, so this run commits nothing";
            return Err(LanewayError::new("ack_rejected", text));
        }
        if let Some(recording) = &lease.recording {
            let sent = sends.into_iter().map(Outgoing::into_recorded);
            let commit = Commit {
                sent: sent.collect::<Result<_, _>>()?,
                writes: kv,
                timers: self.timers,
            };
            return recording.record(commit).map(Ok);
        }
        // The ack ends the lease, so a job's output must be stored first.
        if let Some(store) = Store::existing(self.message)
            && Box::pin(store.flush()).await.is_err()
        {
            let text = "the job's output could not be stored";
            return Err(LanewayError::new("ack_rejected", text));
        }
        let request = &Request {
            operations: std::iter::once(ack)
                .chain(sends.iter().map(Outgoing::operation))
                .collect(),
            kv,
            timers: self.timers,
        };
        let commit = |client: Client| async move {
            let response: Response = client.post("/api/v1/transaction", request).await?;
            response.outcome(request)
        };
        let cluster = &queue.cluster;
        lease.in_transaction.store(true, SeqCst);
        // Only a lane's last ack ends its lease. While that lives, the broker accepts a repeated ack and
        // commits again.
        let outcome = if queue.kind == Kind::Message || index + 1 == lease.receipts.len() {
            cluster
                .retry(None, Some(Instant::now() + RETRY_TIMEOUT), commit)
                .await?
        } else {
            cluster.request_at_most_once(commit).await?
        };
        if outcome.is_ok() {
            lease.committed.fetch_max(index + 1, SeqCst);
        }
        Ok(outcome)
    }

    fn require(mut self, operation: Result<KvOperation, LanewayError>) -> Self {
        self.kv.push(operation.map(|operation| KvOperation {
            required: Some(true),
            ..operation
        }));
        self
    }
}

impl Response {
    fn outcome(self, request: &Request<'_>) -> Result<Result<(), Conflict>, LanewayError> {
        if self.success {
            return Ok(Ok(()));
        }
        // The index counts the ack and the sends too.
        let failed = self
            .failed_index
            .and_then(|index| index.checked_sub(request.operations.len()));
        match failed.and_then(|index| request.kv.get(index)) {
            Some(operation) => {
                Conflict::new(operation, self.kv_reason.as_deref(), self.version, self.value).map(Err)
            }
            None => Err(LanewayError::new(
                &self.reason.unwrap_or_default(),
                self.error.unwrap_or_default(),
            )),
        }
    }
}
