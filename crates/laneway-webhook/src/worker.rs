//! The delivery loop of one subscription: wait for room, receive, and start an attempt for each message.

mod attempt;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use laneway_node::Node;
use laneway_node::budget::{Charge, ResponseBudget};
use laneway_node::messages::{
    ErrorCode, Queue, QueueRef, QueueType, Receipt, ReceiveRequest, ReceivedMessage, SettleAction,
    SettleError, SettleRequest, Subscription,
};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use self::attempt::Attempt;
use crate::breaker::{Allowance, Breaker};
use crate::report::Reporter;
use crate::secret::Credentials;
use crate::sender::{SendError, Sender};
use crate::shares::{Account, Amount, Shares};

const BATCH_MAX: u32 = 100;
const LONG_POLL_SECONDS: u32 = 20;

/// A message stays invisible this much longer than its request may take, which leaves time to settle it.
const VISIBILITY_MARGIN_SECONDS: u32 = 10;

/// Limit of each wait between receiving a message and sending it.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before a failed receive or settle is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What a node's workers share.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) node: Node,
    pub(crate) sender: Sender,
    pub(crate) shares: Shares,
    pub(crate) budget: ResponseBudget,
    /// Turns true when a shutdown stops waiting for responses.
    pub(crate) cancelled: watch::Receiver<bool>,
}

pub(crate) struct Worker {
    context: Context,
    queue: Arc<Queue>,
    subscription: Subscription,
    account: Account,
    breaker: Mutex<Breaker>,
    /// An operator has ended the breaker's wait.
    retry: Notify,
    reporter: Mutex<Reporter>,
}

impl Worker {
    pub(crate) fn new(context: Context, queue: Arc<Queue>, subscription: Subscription) -> Self {
        Self {
            context,
            account: Account::new(&queue, subscription.id),
            queue,
            subscription,
            breaker: Mutex::default(),
            retry: Notify::new(),
            reporter: Mutex::default(),
        }
    }

    /// Receives while `active` is true. Ends once it is false or closed and nothing is in flight.
    pub(crate) async fn run(self: Arc<Self>, mut active: watch::Receiver<bool>) {
        let credentials = match self.prepare() {
            Ok(credentials) => Arc::new(credentials),
            // Only a restart with another configuration can fix this.
            Err(error) => {
                self.report(Err(&error));
                return deactivated(&mut active).await;
            }
        };
        let in_flight_max = self.subscription.config.in_flight_max;
        let mut attempts = JoinSet::new();
        loop {
            while attempts.try_join_next().is_some() {}
            let is_active = is_active(&active);
            if !is_active && attempts.is_empty() {
                return;
            }
            let credit = u64::from(in_flight_max) - attempts.len() as u64;
            let mut room = tokio::select! {
                biased;
                room = self.wait_for_room(), if is_active && credit > 0 => room,
                () = deactivated(&mut active), if is_active => continue,
                () = sleep(RETRY_PAUSE), if !is_active => continue,
                Some(_) = attempts.join_next() => continue,
            };
            room.requests = room.requests.min(credit);
            let (mut batch, _charge) = self.receive(room, &mut active).await;
            let (unsent, is_probe) = self.select(&mut batch, room, &active).await;
            for received in batch {
                let attempt = Attempt::new(Arc::clone(&self), Arc::clone(&credentials), received, is_probe);
                attempts.spawn(attempt.run());
            }
            self.settle(unsent, &SettleAction::Release).await;
        }
    }

    pub(crate) fn retry_now(&self) {
        self.breaker().retry_now(Instant::now());
        self.retry.notify_one();
    }

    fn prepare(&self) -> Result<Credentials, SendError> {
        let config = &self.subscription.config;
        self.context.sender.check_url(&config.url)?;
        Credentials::open(&self.context.node, config.sealed_secret.as_deref()).ok_or(SendError::Secrets)
    }

    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn allowance(&self) -> Allowance {
        self.breaker().allowance(Instant::now())
    }

    fn report(&self, result: Result<u16, &SendError>) {
        let mut reporter = self.reporter.lock().unwrap_or_else(PoisonError::into_inner);
        reporter.record(&self.context.node, &self.queue, self.subscription.id, result);
    }

    /// Waits for the breaker and the shares. Start it again whenever an attempt ends, because that may change the breaker.
    async fn wait_for_room(&self) -> Amount {
        while let Allowance::Wait(until) = self.allowance() {
            match until {
                Some(until) => drop(timeout_at(until, self.retry.notified()).await),
                None => std::future::pending().await,
            }
        }
        self.context.shares.room(&self.account).await
    }

    async fn receive(
        &self,
        room: Amount,
        active: &mut watch::Receiver<bool>,
    ) -> (Vec<ReceivedMessage>, Charge) {
        let messages_max = match self.queue.queue_type {
            // A larger batch could hold several messages of one group, which must not be sent concurrently.
            QueueType::Fifo => 1,
            QueueType::Standard if self.allowance() == Allowance::Probe => BATCH_MAX,
            QueueType::Standard => u32::try_from(room.requests).unwrap_or(u32::MAX).min(BATCH_MAX),
        };
        let request = ReceiveRequest {
            messages_max,
            wait_seconds: Some(LONG_POLL_SECONDS),
            visibility_seconds: Some(self.subscription.config.timeout_seconds + VISIBILITY_MARGIN_SECONDS),
            bytes_max: Some(room.bytes),
        };
        let queue = QueueRef::from(&*self.queue);
        let receive = async {
            tokio::select! {
                biased;
                result = self.context.node.message_queues().receive(&queue, request, None) => result,
                () = deactivated(active) => Ok(Vec::new()),
            }
        };
        let (result, charge) = self.context.budget.scope(Box::pin(receive)).await;
        if let Err(error) = &result {
            debug!(subscription = %self.subscription.id, %error, "cannot receive for a webhook");
            sleep(RETRY_PAUSE).await;
        }
        (result.unwrap_or_default(), charge)
    }

    /// Leaves in `batch` what may be sent now, as much can change during a long poll. Returns the receipts of the rest, and
    /// whether what is left is a probe.
    async fn select(
        &self,
        batch: &mut Vec<ReceivedMessage>,
        room: Amount,
        active: &watch::Receiver<bool>,
    ) -> (Vec<Receipt>, bool) {
        if batch.is_empty() {
            return (Vec::new(), false);
        }
        let is_stopped = self.is_paused_or_deleted().await || !is_active(active);
        let mut breaker = self.breaker();
        let (count, is_probe) = match breaker.allowance(Instant::now()) {
            Allowance::All if !is_stopped => (usize::try_from(room.requests).unwrap_or(usize::MAX), false),
            Allowance::Probe if !is_stopped => {
                // Probing with the least tried message spreads the receives that an outage costs, and passes poison messages.
                batch.sort_by_key(|received| received.message.receive_count);
                breaker.start_probe();
                (1, true)
            }
            _ => (0, false),
        };
        let unsent = batch.drain(count.min(batch.len())..);
        (unsent.map(|received| received.receipt).collect(), is_probe)
    }

    /// The dispatcher notices a pause late. This linearizable read keeps a message sent after the pause from being delivered.
    async fn is_paused_or_deleted(&self) -> bool {
        let queue = QueueRef::from(&*self.queue);
        let read = self
            .context
            .node
            .message_queues()
            .subscription(&queue, self.subscription.id);
        match timeout(PREPARE_TIMEOUT, read).await {
            Ok(Ok(subscription)) => subscription.paused,
            Ok(Err(error)) => matches!(
                error.code,
                ErrorCode::SubscriptionNotFound | ErrorCode::QueueNotFound
            ),
            // Deliveries continue while the catalog has no leader.
            Err(_) => false,
        }
    }

    /// Retries until the cluster responds, because a lost ack means a duplicate delivery, and a lost release costs a receive.
    async fn settle(&self, mut receipts: Vec<Receipt>, action: &SettleAction) {
        let queue = QueueRef::from(&*self.queue);
        while !receipts.is_empty() {
            let request = SettleRequest {
                receipts: receipts
                    .iter()
                    .map(|receipt| (receipt.to_string(), action.clone()))
                    .collect(),
                lenient: false,
            };
            let results = self
                .context
                .node
                .message_queues()
                .settle(&queue, request, None)
                .await;
            let mut results = results
                .unwrap_or_else(|error| vec![Err(SettleError::Failed(error)); receipts.len()])
                .into_iter();
            receipts.retain(|_| {
                let Some(Err(error)) = results.next() else {
                    return false;
                };
                let error = laneway_node::messages::Error::from(error);
                debug!(subscription = %self.subscription.id, %error, "cannot settle a webhook's message");
                error.code.is_retryable()
            });
            if !receipts.is_empty() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// A closed channel means shutdown.
fn is_active(active: &watch::Receiver<bool>) -> bool {
    active.has_changed().is_ok() && *active.borrow()
}

async fn deactivated(active: &mut watch::Receiver<bool>) {
    let _ = active.wait_for(|active| !active).await;
}
