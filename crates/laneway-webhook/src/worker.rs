//! The handler of one subscription's consumer: it waits for room, and starts an attempt for each message.

mod attempt;

use std::sync::Arc;
use std::time::Duration;

use laneway_node::Node;
use laneway_node::budget::{Charge, ResponseBudget};
use laneway_node::messages::consumer::{Credit, Handler, Options, Outcome, Task, Visibility};
use laneway_node::messages::{
    ErrorCode, Queue, QueueRef, QueueType, ReceiveRequest, ReceivedMessage, SettleAction, Subscription,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use self::attempt::Attempt;
use crate::breaker::{Allowance, Breaker};
use crate::report::Reporter;
use crate::secret::Credentials;
use crate::sender::{SendError, Sender};
use crate::shares::{Account, Amount, Shares};

const BATCH_MAX: u32 = 100;
const LONG_POLL_SECONDS: u32 = 20;

/// The further batches in which a probe looks for a message that has not been tried.
const PROBE_BATCHES_MAX: usize = 10;

/// A message stays invisible this much longer than its request may take, which leaves time to settle it.
const VISIBILITY_MARGIN_SECONDS: u32 = 10;

/// Limit of each wait between receiving a message and sending it.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node's workers share.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) node: Node,
    pub(crate) sender: Sender,
    pub(crate) shares: Shares,
    pub(crate) budget: ResponseBudget,
}

pub(crate) struct Worker {
    context: Context,
    queue: Arc<Queue>,
    subscription: Subscription,
    account: Account,
    /// `None` if nothing can be sent, which only a restart with another configuration can fix.
    credentials: Option<Arc<Credentials>>,
    breaker: Mutex<Breaker>,
    /// An operator has ended the breaker's wait.
    retry: Notify,
    reporter: Mutex<Reporter>,
}

/// What the attempts of one batch may use.
pub(crate) struct Room {
    requests: u32,
    bytes: u64,
    credentials: Arc<Credentials>,
}

impl Handler for Worker {
    type Permit = Room;

    async fn credit(&self, tasks_free: u32) -> Credit<Room> {
        let Some(credentials) = self.credentials.clone() else {
            return std::future::pending().await;
        };
        let room = self.wait_for_room().await;
        let requests = u32::try_from(room.requests).unwrap_or(u32::MAX).min(tasks_free);
        Credit {
            messages_max: match self.queue.queue_type {
                // A larger batch could hold several messages of one group, which must not be sent
                // concurrently.
                QueueType::Fifo => 1,
                QueueType::Standard if self.allowance() == Allowance::Probe => BATCH_MAX,
                QueueType::Standard => requests.min(BATCH_MAX),
            },
            bytes_max: room.bytes,
            wait_seconds: LONG_POLL_SECONDS,
            permit: Room {
                requests,
                bytes: room.bytes,
                credentials,
            },
        }
    }

    /// Checks again what may be sent, because much can change during a long poll.
    async fn start(
        self: &Arc<Self>,
        batch: &mut Vec<ReceivedMessage>,
        room: Room,
        _charge: Charge,
    ) -> Vec<Task> {
        if self.is_paused_or_deleted().await {
            return Vec::new();
        }
        let mut tasks = Vec::new();
        let (count, is_probe) = match self.start_batch() {
            Allowance::All => (batch.len().min(room.requests as usize), false),
            Allowance::Probe => {
                // Probing with the least tried message spreads the receives that an outage costs, and passes
                // poison messages.
                batch.sort_by_key(|received| received.message.receive_count);
                tasks = self.find_less_tried(&mut batch[0], room.bytes).await;
                (1, true)
            }
            Allowance::Wait(_) => (0, false),
        };
        let start = |received: ReceivedMessage| {
            let receipts = vec![received.receipt];
            let attempt = Attempt::new(
                Arc::clone(self),
                Arc::clone(&room.credentials),
                received,
                is_probe,
            );
            Task::new(receipts, attempt.run())
        };
        tasks.extend(batch.drain(..count).map(start));
        tasks
    }
}

impl Worker {
    pub(crate) fn new(context: Context, queue: Arc<Queue>, subscription: Subscription) -> Self {
        let mut worker = Self {
            context,
            account: Account::new(&queue, subscription.id),
            queue,
            subscription,
            credentials: None,
            breaker: Mutex::default(),
            retry: Notify::new(),
            reporter: Mutex::default(),
        };
        match worker.prepare() {
            Ok(credentials) => worker.credentials = Some(Arc::new(credentials)),
            Err(error) => worker.report(Err(&error)),
        }
        worker
    }

    pub(crate) fn options(&self) -> Options {
        let config = &self.subscription.config;
        Options {
            tasks_max: config.in_flight_max,
            visibility: Visibility::Fixed(self.visibility_seconds()),
            ends_when_idle: false,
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
        self.breaker.lock()
    }

    fn allowance(&self) -> Allowance {
        self.breaker().allowance(Instant::now())
    }

    fn report(&self, result: Result<u16, &SendError>) {
        let mut reporter = self.reporter.lock();
        reporter.record(&self.context.node, &self.queue, self.subscription.id, result);
    }

    /// Waits for the breaker and the shares.
    async fn wait_for_room(&self) -> Amount {
        while let Allowance::Wait(until) = self.allowance() {
            match until {
                Some(until) => drop(timeout_at(until, self.retry.notified()).await),
                None => std::future::pending().await,
            }
        }
        self.context.shares.room(&self.account).await
    }

    /// What the breaker allows. If that is a probe, it counts as started.
    fn start_batch(&self) -> Allowance {
        let mut breaker = self.breaker();
        let allowance = breaker.allowance(Instant::now());
        if allowance == Allowance::Probe {
            breaker.start_probe();
        }
        allowance
    }

    /// Replaces `probe` with a less tried message from behind its batch. A standard queue delivers the oldest
    /// first, so the messages that opened the breaker can fill whole batches. The tasks release the others.
    async fn find_less_tried(&self, probe: &mut ReceivedMessage, bytes_max: u64) -> Vec<Task> {
        let queue = QueueRef::from(&*self.queue);
        let deadline = Instant::now() + PREPARE_TIMEOUT;
        let mut releases = Vec::new();
        while !self.queue.is_fifo() && probe.message.receive_count > 1 && releases.len() < PROBE_BATCHES_MAX {
            let request = ReceiveRequest {
                messages_max: BATCH_MAX,
                wait_seconds: Some(0),
                visibility_seconds: Some(self.visibility_seconds()),
                bytes_max: Some(bytes_max),
                context: None,
            };
            let receive = Box::pin(self.context.node.message_queues().receive(&queue, request, None));
            let Ok((Ok(mut batch), _charge)) = timeout_at(deadline, self.context.budget.scope(receive)).await
            else {
                break;
            };
            let Some(least) = batch.iter_mut().min_by_key(|it| it.message.receive_count) else {
                break;
            };
            if least.message.receive_count < probe.message.receive_count {
                std::mem::swap(least, probe);
            }
            let release = Outcome {
                actions: vec![SettleAction::Release; batch.len()],
                is_stalled: false,
            };
            let receipts = batch.iter().map(|it| it.receipt).collect();
            releases.push(Task::new(receipts, std::future::ready(release)));
        }
        releases
    }

    fn visibility_seconds(&self) -> u32 {
        self.subscription.config.timeout_seconds + VISIBILITY_MARGIN_SECONDS
    }

    /// The dispatcher notices a pause late. This linearizable read keeps a message sent after the pause from
    /// being delivered.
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
}
