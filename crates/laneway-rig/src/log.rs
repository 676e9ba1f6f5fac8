//! What a process has written to one of its output streams.

use std::cell::Cell;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

const TAIL_LINES: usize = 30;

/// One process's part of a file. A restarted node appends to the same file.
#[derive(Debug)]
pub struct Log {
    path: PathBuf,
    start: u64,
    /// The offset of the first line that [`Self::next_line`] has not returned.
    cursor: Cell<u64>,
}

impl Log {
    /// Also returns the file for the process to write to.
    pub(crate) fn append(path: &Path) -> Result<(Self, File)> {
        let file = File::options().create(true).append(true).open(path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let (path, start) = (path.to_owned(), file.metadata()?.len());
        let cursor = Cell::new(start);
        Ok((Self { path, start, cursor }, file))
    }

    /// Everything so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.read_from(self.start)).into_owned()
    }

    /// The last lines, for an error message.
    pub fn tail(&self) -> String {
        let text = self.text();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Every line of a JSON log. A line that is not JSON, such as a panic's, becomes a string.
    pub fn events(&self) -> Vec<Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| Value::from(line));
        self.text().lines().map(parse).collect()
    }

    /// The fields of each event with this message.
    pub fn logged(&self, message: &str) -> Vec<Value> {
        let fields = self.events().into_iter().map(|event| event["fields"].clone());
        fields.filter(|fields| fields["message"] == message).collect()
    }

    /// Consumes the next complete line, if there is one yet.
    pub fn next_line(&self) -> Option<String> {
        let rest = self.read_from(self.cursor.get());
        let length = rest.iter().position(|byte| *byte == b'\n')?;
        self.cursor.set(self.cursor.get() + length as u64 + 1);
        Some(String::from_utf8_lossy(&rest[..length]).into_owned())
    }

    /// Consumes lines up to the next one that starts with `prefix`, if there is one yet.
    pub fn skip_to(&self, prefix: &str) -> Option<String> {
        std::iter::from_fn(|| self.next_line()).find(|line| line.starts_with(prefix))
    }

    /// An unreadable file gives a line that says so, so that it never passes for a clean log.
    fn read_from(&self, offset: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let read = File::open(&self.path).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.read_to_end(&mut bytes)
        });
        read.map_or_else(
            |error| format!("cannot read {}: {error}", self.path.display()).into(),
            |_| bytes,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_complete_lines_of_this_process_are_consumed() {
        let earlier = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&earlier, "node 1: earlier\n").unwrap();
        let (log, mut file) = Log::append(earlier.path()).unwrap();
        write!(file, "other\nnode 1: ha").unwrap();
        assert_eq!(log.skip_to("node 1"), None);
        writeln!(file, "lf").unwrap();
        assert_eq!(log.skip_to("node 1").unwrap(), "node 1: half");
        assert_eq!(log.next_line(), None);
        assert_eq!(log.events(), ["other", "node 1: half"]);
    }
}
