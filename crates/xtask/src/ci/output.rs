//! Runs a step's process and keeps the lines that explain a failure.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::repo::say;

/// Last lines of a failed step that are shown once more at the end, where a long log is still read.
const TAIL_LINES_MAX: usize = 40;

/// Lines that name a failure, shown once more likewise.
const TELLING_LINES_MAX: usize = 60;

/// A telling line and so many after it: a panic's message is on the next.
const FOLLOWING_LINES: usize = 3;

/// What a failed step printed, as far as it tells why.
pub(super) struct StepFailure {
    telling: Vec<String>,
    tail: VecDeque<String>,
    end: String,
}

impl StepFailure {
    pub(super) fn lines(&self) -> impl Iterator<Item = &String> {
        self.telling.iter().chain(&self.tail).chain([&self.end])
    }
}

/// Runs a step to its end and prints what it prints.
pub(super) fn run_step(name: &str, command: &mut Command) -> Result<(), StepFailure> {
    let (mut telling, mut tail) = (Vec::new(), VecDeque::new());
    let end = match piped(name, command, &mut telling, &mut tail) {
        Ok(()) => return Ok(()),
        Err(error) => format!("{error:#}"),
    };
    say(&end);
    Err(StepFailure { telling, tail, end })
}

fn piped(
    name: &str,
    command: &mut Command,
    telling: &mut Vec<String>,
    tail: &mut VecDeque<String>,
) -> Result<()> {
    let (reader, writer) = std::io::pipe().context("cannot make a pipe")?;
    let stderr = writer.try_clone().context("cannot make a pipe")?;
    command.stdin(Stdio::null()).stdout(writer).stderr(stderr);
    let mut child = command.spawn().context("cannot start the step")?;
    // The command holds the pipe's writing ends; while it does, reading does not end.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut follows = 0;
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line.context("cannot read what the step prints")?).into_owned();
        say(format_args!("[{name}] {line}"));
        if is_telling(&line) {
            follows = FOLLOWING_LINES;
        }
        if follows > 0 && telling.len() < TELLING_LINES_MAX {
            follows -= 1;
            telling.push(line.clone());
        }
        if tail.len() == TAIL_LINES_MAX {
            tail.pop_front();
        }
        tail.push_back(line);
    }
    let status = child.wait().context("cannot wait for the step")?;
    if !status.success() {
        bail!("{name}: {status}");
    }
    Ok(())
}

fn is_telling(line: &str) -> bool {
    line.contains("FAILED") || line.contains("panicked at") || line.starts_with("error")
}
