//! Items that other Laneway crates need. They may change in any release.

mod ports;

pub use laneway_core::internal::controls::{Due, Flag, Limit, Once, Rate, Setting, UNTIL_RESUMED, Unchanged};
pub use laneway_raft::internal::{offload_rest, rare_event, requeue};
pub use laneway_replica::internal::PipelineFaults;
pub use laneway_replica::seams::Seams;
pub use laneway_storage::{Buffer, release_free_pages};

pub use self::ports::reserve_address;
pub use crate::api::error_pattern::{common_error, error_pattern};
pub use crate::api::times;
pub use crate::api::unsettled::Unsettled;
pub use crate::backup::restore::restore_on;
pub use crate::cluster::advice::Avoid;
pub use crate::cluster::load::{HotSpot, NodeLoad, PartitionLoad};
pub use crate::cluster::operation::{Operation, OperationId};
pub use crate::cluster::overrides::{LeaderChange, LeaderOverrides};
pub use crate::cluster::recovery::{RecoveredGroup, RecoveryReport, RecoverySource};
pub use crate::dead_letters::DeadLetters;
pub use crate::dead_letters::failures::{
    DescribeFailure, FailedDelivery, Subject as FailureSubject, failure_details,
};
pub use crate::dead_letters::listing::DeadLetterScope;
pub use crate::dead_letters::task::{Source, TaskOptions};
pub use crate::inspect::expiry::{BacklogOwner, RetentionSubject, TopicBacklogs};
pub use crate::inspect::history::QueuePoint;
pub use crate::inspect::queues::{Figures, MessageQueueReport, QueueReport};
pub use crate::inspect::retention::LargeHistory;
pub use crate::inspect::stuck::{Deleted, Located, ParkedGroups, Selector, StuckPage};
pub use crate::inspect::throughput::Throughput;
pub use crate::inspect::timeouts::LateWorkflow;
pub use crate::inspect::warnings::Warnings;
pub use crate::inspect::workers::QueueWorkers;
pub use crate::lanes::annotations::Annotations;
pub use crate::lanes::dead_letters::Audience;
pub use crate::lanes::rates::GroupRate;
pub use crate::lanes::reports::page::Page;
pub use crate::lanes::reports::queues::QueuePage;
pub use crate::messages::controls::groups::GroupCounts;
pub use crate::messages::controls::status::{ControlCounts, ControlView, Wait};
pub use crate::messages::mapped::map_payloads;
pub use crate::messages::outgoing::{Controls, Outgoing, Unique};
pub use crate::messages::peek::PeekFilter;
pub use crate::messages::receive::ReceiveMode;
pub use crate::messages::records::context::Delivered;
pub use crate::messages::rollups::store::{Gap, Window};
pub use crate::messages::subscriptions::realm::RealmSubscription;
pub use crate::messages::subscriptions::status::{Deliveries, DeliveryStatus};
pub use crate::node::dev::{DataAck, DataRequest, Injection};
pub use crate::node::routing::Routing;
pub use crate::options::NodeConfig;
pub use crate::quotas::usage::QuotaUsage;
pub use crate::quotas::{PerQuota, ProjectQuotas, Quota};
pub use crate::routing::memory::FullMemory;
pub use crate::routing::partial::{counts_are_partial, is_missing, with_partial_reads};
pub use crate::state::traces::TraceReader;
pub use crate::stuck::{Head, HeadAction, HeadMessage, HeadState, StuckFilter};
pub use crate::waiting::context::ReceiveContext;
pub use crate::waiting::lost::ReceiveIds;
pub use crate::waiting::workers::{Consumer, Worker};

/// The runtime of a serving node.
pub mod runtime {
    pub use crate::process::anonymous_bytes;
    pub use crate::process::sampler::sample_memory;
    pub use crate::runtime::{build, release_memory, release_memory_after_loads};
}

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
    pub use crate::state::StateStore;
    pub use crate::state::listing::{Listing, Scope, StateSummary};
    pub use crate::state::streams::{ClaimedLanes, Query, Registration};
    pub use crate::state::wait::{ChangedKeys, KnownKey};
    pub use crate::transactions::request::{
        Aborted, Committed, Fetch, Found, StateOp, StateRequest, StateResult, Transacted,
    };
}

/// Jobs, which are messages with a record.
pub mod jobs {
    pub use laneway_core::internal::controls::NOT_DUE;
    pub use laneway_core::internal::jobs::*;

    pub use crate::jobs::actions::{JobAction, MatchedJobs};
    pub use crate::jobs::arguments::ArgumentsPart;
    pub use crate::jobs::delete::DeletedBatch;
    pub use crate::jobs::find::JobLabel;
    pub use crate::jobs::lists::append::NewEntries;
    pub use crate::jobs::lists::cursor::EventId;
    pub use crate::jobs::lists::follow::{Follower, JobEvent};
    pub use crate::jobs::lists::memos::Memo;
    pub use crate::jobs::lists::{Entry, Run, Span};
    pub use crate::jobs::select::{JobSelection, SelectedJobs};
    pub use crate::jobs::states::CountedJobs;
    pub use crate::messages::history::{FailingName, JobFigures};
    pub use crate::messages::outgoing::{JobRequest, NAME_ATTRIBUTE, name_in};
    pub use crate::messages::records::context::JobContext;
    pub use crate::messages::records::failures::{Failures, FrequentError};
    pub use crate::messages::records::log::{JobLog, LogLine};
    pub use crate::messages::records::names::{JobTotals, NameCounts, OUTCOMES, Tally, Times};
    pub use crate::messages::records::read::{JobStatus, PROGRESS_BYTES_MAX, RESULT_BYTES_MAX};
    pub use crate::messages::records::settling::Extras;
    pub use crate::messages::records::store_logs::DeliveryLog;
}

/// Workflows and their steps.
pub mod workflows {
    pub use laneway_core::internal::workflows::{
        Member, Plan, StepCounts, StepPlan, StepState, When, Workflow, WorkflowId, WorkflowState,
    };

    pub use crate::jobs::workflows::create::{StepJob, StepRequest, WorkflowRequest};
    pub use crate::jobs::workflows::read::WorkflowStatus;
}

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
