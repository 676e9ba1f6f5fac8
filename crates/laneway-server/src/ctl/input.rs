//! Reads standard input line by line.

use std::io::{self, BufRead, BufReader, IsTerminal, Stdin};

use anyhow::{Context, Result, ensure};

use super::terminal::note;

/// Yields the lines that are not blank, with their numbers. A line ends with LF, CRLF or CR.
pub(super) struct Lines {
    input: BufReader<Stdin>,
    number: usize,
    /// The previous line ended with CR, so an LF that follows belongs to it.
    after_cr: bool,
}

const LINE_BYTES_MAX: usize = 64 << 20;

impl Lines {
    pub(super) fn stdin() -> Self {
        if io::stdin().is_terminal() {
            note("reading one message per line; Ctrl-D ends the input");
        }
        Self {
            input: BufReader::with_capacity(1 << 20, io::stdin()),
            number: 0,
            after_cr: false,
        }
    }

    /// Waits for one line and adds those already buffered, so that a slow pipe is not held up.
    ///
    /// Returns the lines before the first bad one, and its error. The batch is empty at the end of the input.
    pub(super) fn read_batch<T>(
        &mut self,
        lines_max: usize,
        parse: impl Fn(String) -> Result<T>,
    ) -> (Vec<T>, Result<()>) {
        let mut batch = Vec::new();
        let mut fill = || {
            while batch.is_empty() || (batch.len() < lines_max && self.is_line_buffered()) {
                let Some((number, line)) = self.read()? else {
                    break;
                };
                batch.push(parse(line).with_context(|| format!("stopped at line {number}"))?);
            }
            Ok(())
        };
        let result = fill();
        (batch, result)
    }

    fn is_line_buffered(&self) -> bool {
        self.input.buffer().trim_ascii_start().iter().any(is_line_end)
    }

    /// The next line without its end, or `None` at the end of the input. It stops reading a line that is over
    /// the limit.
    fn read_bytes(&mut self) -> io::Result<Option<Vec<u8>>> {
        if std::mem::take(&mut self.after_cr) && self.input.fill_buf()?.starts_with(b"\n") {
            self.input.consume(1);
        }
        let mut line = Vec::new();
        while line.len() <= LINE_BYTES_MAX {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() {
                return Ok(Some(line).filter(|line| !line.is_empty()));
            }
            let end = buffer.iter().position(is_line_end);
            let length = end.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..length]);
            self.after_cr = buffer.get(length) == Some(&b'\r');
            self.input.consume(length + usize::from(end.is_some()));
            if end.is_some() {
                break;
            }
        }
        Ok(Some(line))
    }

    pub(super) fn read(&mut self) -> Result<Option<(usize, String)>> {
        loop {
            self.number += 1;
            let number = self.number;
            let Some(bytes) = self.read_bytes().context("cannot read standard input")? else {
                return Ok(None);
            };
            ensure!(
                bytes.len() <= LINE_BYTES_MAX,
                "line {number} is longer than {LINE_BYTES_MAX} bytes"
            );
            ensure!(
                !bytes.starts_with(b"\x1f\x8b"),
                "the input is gzip data: pipe it through zcat"
            );
            ensure!(
                !bytes.contains(&0),
                "line {number} is UTF-16 or binary: convert it to UTF-8, as with iconv -f utf-16"
            );
            let line = str::from_utf8(&bytes).with_context(|| format!("line {number} is not UTF-8"))?;
            let line = line.trim_start_matches('\u{feff}');
            if !line.trim_ascii().is_empty() {
                return Ok(Some((number, line.to_owned())));
            }
        }
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}
