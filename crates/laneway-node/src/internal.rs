//! Items that other Laneway crates need. They may change in any release.

pub use laneway_core::internal::jobs::{Due, Flag, Limit, Once, Rate, Setting, Unchanged};
pub use laneway_replica::internal::PipelineFaults;
pub use laneway_storage::release_free_pages;
pub use laneway_storage::wal::Wal;

pub use crate::api::unsettled::Unsettled;
pub use crate::backup::restore::restore_on;
pub use crate::cluster::operation::{Operation, OperationId};
pub use crate::cluster::recovery::{RecoveredGroup, RecoveryReport, RecoverySource};
pub use crate::dead_letters::DeadLetters;
pub use crate::dead_letters::failures::{DescribeFailure, FailedDelivery, Subject as FailureSubject};
pub use crate::dead_letters::listing::DeadLetterScope;
pub use crate::dead_letters::task::{Source, TaskOptions};
pub use crate::inspect::history::QueuePoint;
pub use crate::inspect::queues::{Figures, MessageQueueReport, QueueReport};
pub use crate::inspect::stuck::{Deleted, Located, ParkedGroups, Selector, StuckPage};
pub use crate::inspect::workers::QueueWorkers;
pub use crate::lanes::annotations::Annotations;
pub use crate::lanes::dead_letters::Audience;
pub use crate::lanes::rates::GroupRate;
pub use crate::lanes::reports::page::Page;
pub use crate::messages::jobs::job::{Job, Unique};
pub use crate::messages::jobs::status::{JobCounts, JobState, Wait};
pub use crate::messages::subscriptions::realm::RealmSubscription;
pub use crate::messages::subscriptions::status::{Deliveries, DeliveryStatus};
pub use crate::node::routing::Routing;
pub use crate::quotas::usage::QuotaUsage;
pub use crate::quotas::{PerQuota, ProjectQuotas, Quota};
pub use crate::routing::memory::FullMemory;
pub use crate::routing::partial::{counts_are_partial, is_missing, with_partial_reads};
pub use crate::state::traces::TraceReader;
pub use crate::stuck::{Head, HeadAction, HeadMessage, HeadState, StuckFilter};
pub use crate::waiting::workers::{Consumer, Worker, as_worker};

/// What the archive needs from a serving node.
pub mod archive {
    pub use laneway_replica::internal::{Fence, Shipped};

    pub use crate::backup::archive::{ARCHIVE_MISSING, ArchiveReport, ArchiveState, Archiving};
    pub use crate::backup::cut::Moment;
    pub use crate::backup::hand_over::{FenceRow, HandOverError};
}

/// The consumer on which webhooks and topics deliver.
pub mod consumer {
    pub use crate::messages::consumer::{Consumers, Credit, Handler, Options, Outcome, Task, Visibility};
}

/// Replicas that follow an archive, for a restore to a time or a standby.
pub mod follower {
    pub use laneway_storage::wal::WalEntry;

    pub use crate::node::follower::{
        Defects, Follower, Progress, Target, Unpacked, Unpacker, is_standby_dir,
    };
}

/// Finding a message by its id.
pub mod lookup {
    pub use crate::inspect::lookup::{Content, FoundMessage, Progress, Stage};
}

/// Messages that are sent at set times.
pub mod schedules {
    pub use crate::schedules::{
        Change, Content, Definition, Delivered, Missed, Schedule, Schedules, Times, Totals, check_cron,
    };
}

/// KV entries, locks, timers and streams.
pub mod state {
    pub use crate::messages::transaction::{MessageOp, MessageOpAction, MessageRollback};
    pub use crate::state::listing::{Listing, Scope, StateSummary};
    pub use crate::state::streams::{ClaimedLanes, Query, Registration};
    pub use crate::state::{
        Aborted, Committed, Fetch, Found, StateOp, StateRequest, StateResult, StateStore, Transacted,
    };
}

/// Jobs with records, and workflows.
pub mod workflows {
    pub use laneway_core::internal::workflows::{
        JobEnd, JobId, JobRecord, JobState, JobView, Member, Plan, RecordFilter, RecordKind, StepCounts,
        StepPlan, StepState, When, Workflow, WorkflowId, WorkflowState,
    };

    pub use crate::messages::records::{
        Delivered, JobContext, JobStatus, PROGRESS_BYTES_MAX, RESULT_BYTES_MAX,
    };
    pub use crate::messages::workflows::create::{StepJob, StepRequest, WorkflowRequest};
    pub use crate::messages::workflows::delete::DeletedBatch;
    pub use crate::messages::workflows::read::WorkflowStatus;
}

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
