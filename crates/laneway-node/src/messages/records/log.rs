//! A job's log, and its stored form in the frame of the job's arguments.

use bytes::Bytes;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::request::ARGUMENTS_MARK;

pub(crate) const LOG_BYTES_MAX: usize = 16 << 10;
const TEXT_BYTES_MAX: usize = 4 << 10;

/// What a line counts beside its text. Its stored time and length take less.
const LINE_BYTES: usize = 16;

/// Takes the place of [`ARGUMENTS_MARK`] in a frame that also has a log.
const LOG_MARK: &[u8] = b"L";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobLog {
    /// The lines of deliveries that have left the log.
    dropped: u64,
    /// Oldest first. None is empty.
    deliveries: Vec<Part>,
}

/// The lines of one delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// That of the delivery's receipt.
    pub(super) nonce: u64,
    pub(super) attempt: u32,
    pub(super) dropped: u64,
    pub(super) lines: Vec<LogLine>,
}

impl Part {
    fn written(&self) -> u64 {
        self.dropped.saturating_add(self.lines.len() as u64)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    at_ms: u64,
    text: String,
}

impl LogLine {
    pub fn new(at_ms: u64, mut text: String) -> Self {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        Self { at_ms, text }
    }

    fn bytes(&self) -> usize {
        LINE_BYTES + self.text.len()
    }
}

impl JobLog {
    /// The time in milliseconds, the attempt and the text of each line.
    pub fn lines(&self) -> impl Iterator<Item = (u64, u32, &str)> {
        self.deliveries.iter().flat_map(|part| {
            let lines = part.lines.iter();
            lines.map(|line| (line.at_ms, part.attempt, line.text.as_str()))
        })
    }

    pub fn dropped(&self) -> u64 {
        let parts = self.deliveries.iter().map(|part| part.dropped);
        parts.fold(self.dropped, u64::saturating_add)
    }

    pub(crate) fn bytes(&self) -> usize {
        let lines = self.deliveries.iter().flat_map(|part| &part.lines);
        lines.map(LogLine::bytes).sum()
    }

    /// Sets the lines of the running delivery. Returns false if they are not new, as in a repeated or late
    /// request.
    pub(super) fn update(&mut self, part: Part) -> bool {
        let earlier = self.deliveries.last().filter(|it| it.nonce == part.nonce);
        if part.lines.is_empty() || earlier.is_some_and(|it| it.written() >= part.written()) {
            return false;
        }
        self.deliveries.pop_if(|it| it.nonce == part.nonce);
        self.deliveries.push(part);
        let mut bytes = self.bytes();
        for part in &mut self.deliveries {
            let mut count = 0;
            while bytes > LOG_BYTES_MAX && count < part.lines.len() {
                bytes -= part.lines[count].bytes();
                count += 1;
            }
            part.lines.drain(..count);
            part.dropped = part.dropped.saturating_add(count as u64);
        }
        for part in self.deliveries.extract_if(.., |part| part.lines.is_empty()) {
            self.dropped = self.dropped.saturating_add(part.dropped);
        }
        true
    }
}

/// The arguments and the log in a decrypted frame.
pub(crate) fn decode(frame: &Bytes) -> Option<(Bytes, JobLog)> {
    match frame.strip_prefix(ARGUMENTS_MARK) {
        Some(arguments) => Some((frame.slice_ref(arguments), JobLog::default())),
        None => codec::decode(frame.strip_prefix(LOG_MARK)?).ok(),
    }
}

pub(super) fn encode(arguments: &Bytes, log: &JobLog) -> Vec<u8> {
    [LOG_MARK, &codec::encode(&(arguments, log))].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_of_a_log_never_changes() {
        let mut log = JobLog::default();
        assert!(log.update(Part {
            nonce: 2,
            attempt: 3,
            dropped: 4,
            lines: vec![LogLine::new(5, "t".to_owned())],
        }));
        let (arguments, stored) = (Bytes::from("a"), b"L\x01\x01a\0\x01\x02\x03\x04\x01\x05\x01t");
        assert_eq!(encode(&arguments, &log), stored);
        assert_eq!(decode(&Bytes::from_static(stored)), Some((arguments, log)));
    }
}
