//! Safe output, confirmations, progress bars and exit codes.

use std::io::{self, IsTerminal, Write};

use anyhow::{Result, bail, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use rustix::process::{getpgrp, getpid};
use serde::Serialize;

use super::failure::JsonError;

/// A failure with an exit code of its own.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Exit {
    #[error("{0}")]
    Usage(&'static str),
    #[error("no messages")]
    Empty,
    #[error("it has not succeeded: its state is {0}")]
    Unsuccessful(&'static str),
    #[error("--max-wait has passed, and it is still {0}")]
    Unfinished(&'static str),
}

/// The process's exit code for an error.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    let of_json = || error.downcast_ref::<JsonError>()?.exit.as_ref();
    match error.downcast_ref().or_else(of_json) {
        None => 1,
        Some(Exit::Usage(_)) => 2,
        Some(Exit::Empty) => 3,
        Some(Exit::Unsuccessful(_)) => 4,
        Some(Exit::Unfinished(_)) => 5,
    }
}

/// Whether a character can command a terminal, break a line or reorder it.
pub(super) fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes unsafe characters, except line feeds. JSON keeps its value.
pub(super) fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\t' | '\r' => safe.push(' '),
            _ if c != '\n' && is_unsafe(c) => safe += &format!("\\u{:04x}", u32::from(c)),
            _ => safe.push(c),
        }
    }
    safe
}

pub(super) fn print(text: &str) -> io::Result<()> {
    io::stdout().write_all(escaped(text).as_bytes())
}

/// A remark for people, on standard error.
pub(super) fn note(text: &str) {
    // A closed standard error must not fail the command.
    let _ = writeln!(io::stderr(), "{}", escaped(text));
}

/// One line, even if a raw payload was pushed with line breaks.
pub(super) fn json_line(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string(value)?.replace('\n', " ") + "\n")
}

/// Drawn only if standard error is a terminal, and erased when dropped.
pub(super) fn progress(total: Option<u64>) -> ProgressBar {
    progress_of("messages", total)
}

/// Like [`progress`], for other things than messages.
pub(super) fn progress_of(things: &'static str, total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => (
            ProgressBar::new(total),
            "{bar:30} {pos}/{len} {prefix}, {eta} left {wide_msg}",
        ),
        None => (ProgressBar::no_length(), "{spinner} {pos} {prefix}"),
    };
    let style = ProgressStyle::with_template(template).expect("both templates are valid");
    bar.with_style(style)
        .with_prefix(things)
        .with_finish(ProgressFinish::AndClear)
}

fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Whether a person typed this command. A script inherits the terminal too, but only an interactive shell
/// gives each command its own process group.
pub(super) fn is_interactive() -> bool {
    has_terminal() && getpgrp() == getpid()
}

/// Fails unless the user agrees.
pub(super) fn confirm(question: &str) -> Result<()> {
    if !has_terminal() {
        note(question);
        bail!(Exit::Usage(
            "there is no terminal to confirm on: pass --yes, or --dry-run to only count"
        ));
    }
    write!(io::stderr(), "{} [y/N] ", escaped(question))?;
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    ensure!(
        matches!(&*reply.trim().to_lowercase(), "y" | "yes"),
        "cancelled; nothing was changed"
    );
    Ok(())
}
