//! Bounds of the wire contract that clients can rely on.

/// Name of the lane of a push that names none.
pub const LANE_DEFAULT: &str = "Default";

/// Name of the group of a pop or ack that names none.
pub const GROUP_DEFAULT: &str = "__QUEUE_MODE__";

/// Request header that identifies one request, so that a repeat of it gets the first one's answer.
pub const REQUEST_ID_HEADER: &str = "x-laneway-request-id";

/// Longest value of [`REQUEST_ID_HEADER`], in visible ASCII bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 64;

/// Request header with which an admin of the default project acts in another project, on the `/v1` routes.
pub const PROJECT_HEADER: &str = "laneway-project";

/// Request header that asks for [`POSITION_HEADER`]; its only value is `1`.
pub const WANT_POSITION_HEADER: &str = "x-laneway-want-position";

/// With this header, a pop or receive that returns messages also returns `hints`.
pub const WANT_HINTS_HEADER: &str = "x-laneway-want-hints";

/// Identifies a worker on its receives and lease renewals. The value is form-encoded, with `id`, `host`,
/// `pid` and `concurrency`, and for a lane queue also `queue` and `group`.
pub const WORKER_HEADER: &str = "x-laneway-worker";

/// Request header that keeps Queen's routes from creating a lane queue with the name of a message queue. A
/// transaction then sends to the message queue, and a push, pop or timer fails with `wrong_queue_kind`. Its
/// only value is `1`.
pub const CHECK_KIND_HEADER: &str = "laneway-check-kind";

/// Response header with the entries of the log that the answer rests on: `partition/term/index`, separated by
/// commas.
pub const POSITION_HEADER: &str = "x-laneway-position";

/// Response header that reports input which was accepted but may not do what the client meant.
pub const WARNING_HEADER: &str = "laneway-warning";

/// Response header of a partial listing: the partitions that it leaves out, separated by commas, such as
/// `0,3,catalog`.
pub const MISSING_PARTITIONS_HEADER: &str = "laneway-missing-partitions";

/// Request header that makes a listing fail instead of leaving partitions out; its only value is `1`.
pub const REQUIRE_COMPLETE_HEADER: &str = "laneway-require-complete";

/// Maximum number of list items in a request body, unless the route has a limit of its own.
pub const ITEMS_MAX: usize = 262_144;

/// Longest retry backoff of a lane queue, in milliseconds: one day.
pub const RETRY_BACKOFF_MS_MAX: u32 = 86_400_000;

/// Largest `leaseExpiryLimit` of a lane queue.
pub const LEASE_EXPIRY_LIMIT_MAX: u32 = 1_000;

/// Most positions of one [`POSITION_HEADER`], the newest ones.
pub const POSITIONS_MAX: usize = 1024;

/// Most bytes of a queue name together with the longer of lane and group name (447, less 36 for a tenant id).
pub const NAMES_BYTES_MAX: usize = 447 - 36;

/// Longest transaction id, in bytes.
pub const TRANSACTION_ID_BYTES_MAX: usize = 65_535;

/// Bytes of an ack's `error` that are kept; the rest is cut off at a character boundary.
pub const REASON_BYTES_MAX: usize = 65_535;

/// Messages of a pop that gives no `batch`.
pub const BATCH_DEFAULT: u32 = 200;

/// Largest `batch` of a pop. The broker may answer with fewer messages than asked for.
pub const BATCH_MAX: u32 = 1_000_000;

/// Most lanes that one pop claims; `partitions` is clamped to it.
pub const LANES_PER_POP_MAX: u16 = 64;

/// Longest wait of a pop that gives no `timeout`, in ms.
pub const WAIT_MS_DEFAULT: u64 = 30_000;

/// Longest wait of a pop, in ms; `timeout` is clamped to 1 ..= this.
pub const WAIT_MS_MAX: u64 = 60_000;

/// Longest lease, in seconds (one year): `leaseTime`, `leaseSeconds` and the `seconds` of an extension.
pub const LEASE_SECONDS_MAX: u64 = 31_536_000;

/// Length of an extension that gives no `seconds`.
pub const EXTEND_SECONDS_DEFAULT: u64 = 60;

/// Largest delay, age or window of a queue's options, in seconds (a hundred years).
pub const SECONDS_MAX: u64 = 3_153_600_000;

/// Largest count among a queue's options; also the largest integer that every JSON reader takes exactly.
pub const COUNT_MAX: u64 = (1 << 53) - 1;

/// Largest `retryLimit`.
pub const RETRY_LIMIT_MAX: u32 = 2_147_483_647;

/// Largest distance of a `priority` from 0.
pub const PRIORITY_MAX: i64 = 2_147_483_647;

/// Range of `retentionSinkHoldMaxSeconds`.
pub const SINK_HOLD_SECONDS: (u64, u64) = (60, 31_536_000);

/// Longest `retentionSinkHold`.
pub const SINK_HOLD_BYTES_MAX: usize = 64;

/// Rows of a dead-letter listing that gives no `limit`.
pub const DEAD_LETTERS_DEFAULT: usize = 100;

/// Most rows of one dead-letter listing.
pub const DEAD_LETTERS_MAX: usize = 1000;

/// Most queues of `GET /api/v1/status/queues`; also those of one that gives no `limit`.
pub const QUEUES_LISTED_MAX: usize = 1000;

/// Rows of a message listing that gives no `limit`.
pub const MESSAGES_DEFAULT: usize = 200;

/// Most rows of one message listing.
pub const MESSAGES_MAX: usize = 1000;

/// Largest `offset` of a message listing.
pub const MESSAGES_SKIP_MAX: usize = 100_000;

/// Largest `offset` of a dead-letter listing.
pub const SKIP_MAX: usize = 1_000_000_000;

/// Lanes of a listing over queues that names no number.
pub const LANES_LISTED_DEFAULT: usize = 610;

/// Most lanes of a listing over queues.
pub const LANES_LISTED_MAX: usize = 10_000;

/// Most lanes in one page of a lane queue.
#[doc(hidden)]
pub const PAGE_LANES_MAX: u32 = 1_000;

/// Most entries of one `fetch`, and of one listing of changed lanes.
pub const ENTRIES_MAX: usize = 1024;

/// Bytes of messages of an entry of `fetch` that gives no `maxBytes`.
pub const FETCH_BYTES_DEFAULT: u64 = 1 << 20;

/// Largest `maxBytes` of an entry of `fetch`; more is clamped to it.
pub const FETCH_BYTES_MAX: u64 = 8 << 20;

/// Longest `maxWaitMs` of a `fetch`; more is clamped to it.
pub const FETCH_WAIT_MS_MAX: u64 = 30_000;

/// Most lanes of one entry of a listing of changed lanes; also those of one that gives no `limit`.
pub const CHANGED_LANES_MAX: usize = 1000;

/// Most `traceNames` of one trace.
pub const TRACE_NAMES_MAX: usize = 16;

/// Rows of a listing of traces that gives no `limit`.
pub const TRACES_DEFAULT: usize = 100;

/// Most rows of one listing of traces.
pub const TRACES_MAX: usize = 1000;

/// Largest `offset` of a listing of traces.
pub const TRACES_SKIP_MAX: usize = 100_000;

/// Longest body of a trace, in bytes.
pub const TRACE_BYTES_MAX: usize = 128 * 1024;

/// Longest body of a transaction, in bytes: it waits in memory on every node that it concerns.
pub const TRANSACTION_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A job with fewer attempts is never prefetched, because a worker's crash would use one of them.
pub const PREFETCH_ATTEMPTS_MIN: u32 = 5;
