//! Reads standard input line by line.

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Stdin};

use anyhow::{Context, Result, ensure};

use super::terminal::note;

/// Yields the lines that are not blank, with their numbers.
pub(super) struct Lines {
    input: BufReader<Stdin>,
    number: usize,
}

const LINE_BYTES_MAX: u64 = 64 << 20;

impl Lines {
    pub(super) fn stdin() -> Self {
        if io::stdin().is_terminal() {
            note("reading one message per line; Ctrl-D ends the input");
        }
        Self {
            input: BufReader::with_capacity(1 << 20, io::stdin()),
            number: 0,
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
        self.input.buffer().trim_ascii_start().contains(&b'\n')
    }

    pub(super) fn read(&mut self) -> Result<Option<(usize, String)>> {
        loop {
            self.number += 1;
            let (number, mut bytes) = (self.number, Vec::new());
            let mut limited = self.input.by_ref().take(LINE_BYTES_MAX + 1);
            if limited
                .read_until(b'\n', &mut bytes)
                .context("cannot read standard input")?
                == 0
            {
                return Ok(None);
            }
            ensure!(
                limited.limit() > 0,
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
            let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            if !line.trim_ascii().is_empty() {
                return Ok(Some((number, line.to_owned())));
            }
        }
    }
}
