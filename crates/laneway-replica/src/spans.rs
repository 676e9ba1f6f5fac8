//! Distributed tracing: W3C trace contexts, and the spans that a node reports to its exporter.

use std::fmt;
use std::time::Duration;

use laneway_core::ids::MessageId;

/// The name of the header and of the message attribute.
pub const TRACEPARENT: &str = "traceparent";

/// A W3C `traceparent` value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    pub trace_id: u128,
    pub span_id: u64,
    pub flags: u8,
}

impl TraceParent {
    /// `None` for an invalid value, which the standard says to ignore.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(text).ok()?.trim().split('-');
        let mut hex = |digits: usize| {
            let field = fields
                .next()
                .filter(|field| field.len() == digits && !field.starts_with('+'))?;
            u128::from_str_radix(field, 16).ok()
        };
        let version = hex(2)?;
        let parent = Self {
            trace_id: hex(32)?,
            span_id: hex(16)?.try_into().ok()?,
            flags: hex(2)?.try_into().ok()?,
        };
        // Later versions may append fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none());
        (is_valid && parent.trace_id != 0 && parent.span_id != 0).then_some(parent)
    }

    /// The span that stored a lane's message. Its id is not stored, so it derives from the message id.
    pub fn of_lane_message(trace_id: u128, message: MessageId) -> Self {
        Self {
            trace_id,
            span_id: xxhash_rust::xxh3::xxh3_64(&message.0.to_le_bytes()).max(1),
            flags: 1,
        }
    }

    pub fn is_sampled(self) -> bool {
        self.flags & 1 != 0
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{:032x}-{:016x}-{:02x}",
            self.trace_id, self.span_id, self.flags
        )
    }
}

/// What happened to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Send,
    Receive,
    Webhook,
    DeadLetter,
    Redrive,
}

/// One stage of one message. It ends when it is recorded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Span {
    pub stage: Stage,
    /// A span id of 0 makes this span a root.
    pub parent: TraceParent,
    pub queue: String,
    pub message: MessageId,
    /// `None` lets the exporter choose.
    pub id: Option<u64>,
    pub duration: Duration,
    pub error: Option<String>,
    /// The name of the job that the message is.
    pub job: Option<String>,
}

impl Span {
    pub fn new(stage: Stage, parent: TraceParent, queue: &str, message: MessageId) -> Self {
        Self {
            stage,
            parent,
            queue: queue.to_owned(),
            message,
            id: None,
            duration: Duration::ZERO,
            error: None,
            job: None,
        }
    }

    /// Makes this the span that [`TraceParent::of_lane_message`] names.
    #[must_use]
    pub fn storing_lane_message(self) -> Self {
        Self {
            id: Some(TraceParent::of_lane_message(self.parent.trace_id, self.message).span_id),
            ..self
        }
    }

    #[must_use]
    pub fn with_duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    #[must_use]
    pub fn with_error(self, error: Option<String>) -> Self {
        Self { error, ..self }
    }
}

/// Takes finished spans.
pub trait SpanSink: fmt::Debug + Send + Sync {
    /// Must not block: requests wait for it.
    fn record(&self, span: Span);
}
