//! Message queues: messages that are received and settled one by one.
//!
//! [`Messages`] validates requests and routes them to the partitions' leaders. Protocol adapters only parse,
//! authorize and format. A `key` argument is the client's idempotency key: a repeat within ten minutes gets
//! the first result.

mod adapter;
mod attempt;
pub(crate) mod by_partition;
pub mod consumer;
pub(crate) mod controls;
pub(crate) mod counts;
mod dead_letter;
pub(crate) mod deferred;
pub(crate) mod dev;
pub(crate) mod error;
mod failures;
pub(crate) mod find;
pub(crate) mod find_task;
pub(crate) mod head;
mod header;
pub(crate) mod history;
pub(crate) mod idempotency;
mod implicit_queues;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod lookup;
pub(crate) mod mapped;
pub(crate) mod outgoing;
pub(crate) mod payloads;
pub(crate) mod peek;
pub(crate) mod peek_scan;
pub(crate) mod placement;
mod purge_waiting;
pub(crate) mod queue_expiry;
mod queues;
mod realm_format;
pub(crate) mod receive;
pub(crate) mod records;
pub(crate) mod redrive;
mod reject;
pub(crate) mod retention;
pub(crate) mod rollups;
pub(crate) mod routed;
mod sealing;
pub(crate) mod send;
mod send_order;
mod settle;
mod spans;
pub(crate) mod start;
pub(crate) mod sticky;
pub(crate) mod subscriptions;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
pub(crate) mod transaction;
mod transfer;
mod types;
pub(crate) mod upkeep;
pub(crate) mod validate;

pub use controls::groups::GroupCounts;
pub use controls::status::{ControlCounts, ControlView, Wait};
pub use error::{Error, ErrorCode, SettleError};
pub use history::{FailingName, JobFigures};
pub use laneway_core::ids::MessageId;
pub use laneway_core::messages::TopicSource;
pub use laneway_core::messages::{
    BATCH_MESSAGES_MAX, Backoff, DeadLetterPolicy, DedupScope, MessageState, NewQueue, NewRedrive,
    NewSubscription, Queue, QueueKey, QueuePatch, QueueType, REDRIVE_RATE_DEFAULT, Receipt, ReceiptError,
    Redrive, RedriveCounts, RedriveStatus, ResourceId, RetryPolicy, Settings, SettleAction, Subscription,
};
pub use laneway_core::time::WallTime;
pub use laneway_storage::codec::{Attribute, DeadLetterInfo};
pub use mapped::map_payloads;
pub use outgoing::{Controls, JobRequest, NAME_ATTRIBUTE, Outgoing, Unique, name_in};
pub(crate) use payloads::{MOVE_BYTES_MAX, Stored};
pub use peek::PeekFilter;
pub use realm_format::RealmFormat;
pub use receive::ReceiveMode;
pub use records::context::{Delivered, JobContext};
pub use records::failures::{Failures, FrequentError};
pub use records::log::{JobLog, LogLine};
pub use records::names::{JobTotals, NameCounts, OUTCOMES, Tally, Times};
pub use records::read::{JobStatus, PROGRESS_BYTES_MAX, RESULT_BYTES_MAX};
pub use records::settling::Extras;
pub use records::sleep::{JobSleep, SLEEP_SECONDS_MAX};
pub use records::store_logs::DeliveryLog;
pub(crate) use redrive::dry_run::is_idle;
pub use rollups::store::{Gap, Window};
pub(crate) use sealing::{is_sealed_body, sealed_part};
pub use subscriptions::realm::RealmSubscription;
pub use subscriptions::status::{Deliveries, DeliveryStatus};
pub use transaction::{MessageOp, MessageOpAction, MessageRollback};
pub use transfer::Replacement;
pub use types::*;
pub(crate) use validate::message_bytes;

use std::sync::{Arc, OnceLock};

use laneway_core::catalog::MessageCatalog;
use laneway_replica::Replicas;

use crate::access::Access;
use crate::background::{Runner, Task};
use crate::encryption::Keyring;
use crate::quotas::Quotas;
use crate::routing::Router;
use crate::waiting::Waiters;

/// The message queues of a cluster, as one node serves them. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Messages {
    pub(crate) router: Arc<Router>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) keyring: Arc<Keyring>,
    dispatchers: Arc<controls::dispatch::Dispatchers>,
    throttling: Arc<controls::status::Throttling>,
    shared_jump: Arc<controls::held_clock::SharedJump>,
    backlogs: Arc<receive::oldest::Backlogs>,
    repeats: Arc<receive::repeats::Repeats>,
    peeks: Arc<peek::RateLimiter>,
    usage: Arc<queue_expiry::Usage>,
    redrive_waits: Arc<redrive::coordinator::Waits>,
    deliveries: Arc<subscriptions::status::Deliveries>,
    held_back: Arc<controls::held_back::ByPartition>,
    overdue: Arc<controls::deliver_at::ByPartition>,
    names: Arc<records::names::Names>,
    grouped_projects: Arc<parking_lot::Mutex<records::repeats::GroupedProjects>>,
    rollups: Arc<rollups::exchange::Rollups>,
    turns: Arc<parking_lot::Mutex<sticky::Turns>>,
    pub(crate) traffic: Arc<traffic::Traffic>,
    pub(crate) realm_format: Arc<OnceLock<&'static dyn RealmFormat>>,
}

impl Messages {
    pub(crate) fn new(
        router: Arc<Router>,
        waiters: Arc<Waiters>,
        quotas: Arc<Quotas>,
        keyring: Arc<Keyring>,
    ) -> Self {
        Self {
            replicas: Arc::clone(&router.replicas),
            usage: Arc::new(queue_expiry::Usage::new(
                &router.replicas.settings.clock_offset_us,
            )),
            rollups: Arc::new(rollups::exchange::Rollups::new(&router)),
            router,
            waiters,
            quotas,
            keyring,
            dispatchers: Arc::default(),
            throttling: Arc::default(),
            shared_jump: Arc::default(),
            backlogs: Arc::default(),
            repeats: Arc::default(),
            peeks: Arc::default(),
            redrive_waits: Arc::default(),
            deliveries: Arc::default(),
            held_back: Arc::default(),
            overdue: Arc::default(),
            names: Arc::default(),
            grouped_projects: Arc::default(),
            turns: Arc::default(),
            traffic: Arc::default(),
            realm_format: Arc::default(),
        }
    }

    pub(crate) fn spawn_tasks(&self, runner: &Runner, access: &Access) {
        let replicas = &self.replicas;
        runner.on_partition_leaders(Task::ScheduledMessages, replicas, self, |owner, partition| {
            Box::pin(controls::scheduled::round(owner, partition))
        });
        runner.spawn(Task::Redrives, self, Self::coordinate_redrives);
        runner.spawn(Task::Rollups, self, Self::keep_rollups);
        let context = (self.clone(), access.clone());
        runner.on_catalog_leader(
            Task::QueueExpiry,
            replicas,
            &context,
            |(owner, access), countdowns| Box::pin(owner.expire_queues(access, countdowns)),
        );
        runner.on_catalog_leader(Task::GroupPauses, replicas, self, |owner, ends| {
            Box::pin(owner.end_pauses(ends))
        });
    }

    /// Begins the names of the attributes that a dead letter gains.
    pub fn attribute_prefix(&self) -> &str {
        &self.replicas.settings.attribute_prefix
    }

    /// Reads this node's replica of the catalog, which may lag.
    pub(crate) fn catalog<T>(&self, read: impl FnOnce(&MessageCatalog) -> T) -> T {
        read(self.replicas.catalog.machine().messages())
    }
}
