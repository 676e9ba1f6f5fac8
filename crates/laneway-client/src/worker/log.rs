//! A job's log: the lines of one delivery, on their way to the broker.

use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

use laneway_wire::queues::{DeliveryLog, DeliveryLogLine, JobAck, JobAppend, ProgressChange};
use serde::Serialize;
use serde_json::Value;

use crate::LanewayError;

/// The broker keeps no more, and counts a line in the same way.
const BYTES_MAX: usize = 16 << 10;
const LINE_BYTES_MAX: usize = 4 << 10;
const LINE_OVERHEAD: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Log {
    lines: VecDeque<DeliveryLogLine>,
    dropped: u64,
    pub(super) bytes: usize,
    pub(super) has_new_lines: bool,
}

impl Log {
    pub(super) fn add(&mut self, text: &str) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut line = DeliveryLogLine::default();
        line.at_ms = u64::try_from(now.as_millis()).unwrap_or_default();
        line.text = text[..text.floor_char_boundary(LINE_BYTES_MAX)].to_owned();
        self.bytes += line_bytes(&line);
        self.lines.push_back(line);
        while self.bytes > BYTES_MAX {
            self.bytes -= self.lines.pop_front().as_ref().map_or(0, line_bytes);
            self.dropped += 1;
        }
        self.has_new_lines = true;
    }

    /// All its lines, because each request replaces the delivery's earlier ones.
    pub(super) fn take(&mut self) -> DeliveryLog {
        self.has_new_lines = false;
        let mut log = DeliveryLog::default();
        log.lines.extend(self.lines.iter().cloned());
        log.dropped = self.dropped;
        log
    }
}

pub(super) fn line_bytes(line: &DeliveryLogLine) -> usize {
    line.text.len() + LINE_OVERHEAD
}

/// Whether a request may have got this error for its logs alone.
pub(super) fn may_refuse_logs(error: &LanewayError) -> bool {
    matches!(error.status(), Some(400 | 409 | 413 | 429 | 507))
}

/// An item of a settle request.
pub(super) trait Entry: Clone + Serialize + Send + Sync {
    /// Returns whether it had a log.
    fn remove_log(&mut self) -> bool;
}

impl Entry for String {
    fn remove_log(&mut self) -> bool {
        false
    }
}

impl Entry for JobAppend {
    fn remove_log(&mut self) -> bool {
        false
    }
}

impl Entry for JobAck {
    fn remove_log(&mut self) -> bool {
        self.log.take().is_some()
    }
}

impl Entry for ProgressChange {
    fn remove_log(&mut self) -> bool {
        self.log.take().is_some()
    }
}

impl Entry for Value {
    fn remove_log(&mut self) -> bool {
        self.as_object_mut().and_then(|item| item.remove("log")).is_some()
    }
}
