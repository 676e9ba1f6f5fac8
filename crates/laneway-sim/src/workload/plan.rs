//! Queues, lanes and groups of the load: between them every way in which a group can treat a message.
//!
//! At most one group of a queue fails messages, so that a message has at most one dead letter and the routes
//! that name a dead letter by lane and transaction id mean exactly one row.

/// Lease of a pop that asks for none.
pub const QUEUE_LEASE_SECONDS: u64 = 2;

/// Longest lease that any client asks for.
pub(super) const LEASE_SECONDS_MAX: u64 = 3;

/// One queue of the load.
#[derive(Debug)]
pub struct QueuePlan {
    pub name: &'static str,
    pub lanes: u32,
    pub retry_limit: u32,
    pub keeps_dead_letters: bool,
    pub dedup_window_seconds: u64,
    /// Producers name their messages; else only request ids make a repeat safe.
    pub transaction_ids: bool,
    /// Messages that every group has settled are deleted a second later.
    pub trims: bool,
    pub producers: u32,
    /// Share of pushes that are sent again though they surely were stored, in percent.
    pub repeats_percent: u32,
    pub groups: &'static [GroupPlan],
}

/// One consumer group.
#[derive(Debug)]
pub struct GroupPlan {
    pub name: &'static str,
    /// Its consumers fail messages and send them to the dead letters.
    pub fails: bool,
    /// Share of its pops that settle at delivery, in percent.
    pub auto_ack_percent: u32,
    /// Its consumers sometimes ack without a lease: the oracle then cannot tell what such a group missed.
    pub bare_acks: bool,
    pub consumers: u32,
    /// It is registered in mid-run, with mode `new`.
    pub late: bool,
    /// Somebody seeks it now and then. A message can then have several dead letters, which the HTTP routes
    /// cannot tell apart.
    pub sought: bool,
    /// One more consumer keeps a lane to itself all the time.
    pub holds_a_lane: bool,
    /// Its consumers hand each message on, in one transaction with its ack.
    pub forwards: Option<Forwards>,
    pub habit: Habit,
}

/// Where messages are handed on to.
#[derive(Clone, Copy, Debug)]
pub struct Forwards {
    pub queue: &'static str,
    pub lanes: u32,
}

/// What a group's consumers do most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    /// Of everything something.
    All,
    /// They complete, extend, and are late.
    Work,
    /// They fail and give back.
    Fail,
    /// They wait for seconds, and complete at once what comes.
    Wait,
    /// They go away: in mid-pop, so that nobody takes the answer, or with a lease in their hands.
    Die,
}

impl QueuePlan {
    /// A queue that the load leaves alone: whoever adds it pushes and pops by himself. Messages are named and
    /// dead letters kept.
    pub const BASE: Self = Self {
        name: "",
        lanes: 1,
        retry_limit: 3,
        keeps_dead_letters: true,
        dedup_window_seconds: 3600,
        transaction_ids: true,
        trims: false,
        producers: 0,
        repeats_percent: 3,
        groups: &[],
    };
}

impl GroupPlan {
    /// A group without consumers of its own that reads from the beginning and settles all it gets, under
    /// leases.
    pub const BASE: Self = Self {
        name: "",
        fails: false,
        auto_ack_percent: 0,
        bare_acks: false,
        consumers: 0,
        late: false,
        sought: false,
        holds_a_lane: false,
        forwards: None,
        habit: Habit::All,
    };
}

/// Name of a lane.
pub fn lane_name(number: u32) -> String {
    format!("lane-{number}")
}
