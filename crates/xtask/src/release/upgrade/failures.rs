//! Reads the names of failures from the output of test runners and type checkers.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::repo::{self, say};

pub(super) struct Format {
    /// The name of the failure that a line reports.
    failure: fn(&str) -> Option<&str>,
    /// Whether a line shows that the program has checked everything. Otherwise an accepted failure could hide
    /// a crash after it.
    is_complete: fn(&str) -> bool,
}

pub(super) const SCENARIOS: Format = Format {
    failure: |line| Some(line.split_once(": FAILED after ")?.0),
    // The last scenario.
    is_complete: |line| line.starts_with("rolling-restart: "),
};

pub(super) const MYPY: Format = Format {
    failure: |line| Some(line.split_once(": error: ")?.0),
    is_complete: |line| line.contains(" source file"),
};

/// These make pytest print what [`PYTEST`] reads.
pub(super) const PYTEST_OPTIONS: [&str; 4] = [
    "-rfE",
    "--tb=short",
    "--color=no",
    "--continue-on-collection-errors",
];

pub(super) const PYTEST: Format = Format {
    failure: |line| {
        let rest = line
            .strip_prefix("FAILED tests/")
            .or_else(|| line.strip_prefix("ERROR tests/"))?;
        rest.split(" - ").next()
    },
    is_complete: |line| line.ends_with("[100%]"),
};

pub(super) const TSC: Format = Format {
    failure: |line| line.contains(": error TS").then_some(line),
    // Needs `--diagnostics`.
    is_complete: |line| line.starts_with("Total time:"),
};

pub(super) const TAP: Format = Format {
    failure: |line| Some(line.trim_start().strip_prefix("not ok ")?.split_once(" - ")?.1),
    is_complete: |line| line.starts_with("# pass ") && line != "# pass 0",
};

pub(super) const CARGO: Format = Format {
    failure: |line| line.strip_prefix("---- ")?.strip_suffix(" stdout ----"),
    is_complete: |line| line.starts_with("test result: ") && !line.contains(" 0 passed"),
};

/// Runs a program, passes its output on, and returns the names of its failures.
pub(super) fn run(command: &mut Command, format: &Format) -> Result<Vec<String>> {
    let shown = repo::shown(command);
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {shown}"))?;
    let mut failed = Vec::new();
    let mut is_complete = false;
    let output = BufReader::new(child.stdout.take().expect("it is piped"));
    for line in output.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        failed.extend((format.failure)(&line).map(str::to_owned));
        is_complete |= (format.is_complete)(&line);
        say(line);
    }
    let status = child.wait()?;
    ensure!(
        is_complete && (status.success() || !failed.is_empty()),
        "{shown} did not run all its checks: {status}"
    );
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(format: &Format, output: &str, code: u8) -> Result<Vec<String>> {
        let script = format!("echo \"$0\"; exit {code}");
        run(Command::new("sh").args(["-c", &script, output]), format)
    }

    #[test]
    fn only_failures_are_named() {
        for (format, line, name) in [
            (SCENARIOS, "kills: FAILED after 3 s", Some("kills")),
            (MYPY, "a.py:3: error: No key", Some("a.py:3")),
            (MYPY, "a.py:3: note: See", None),
            (
                PYTEST,
                "FAILED tests/a.py::b[c-d] - assert 1 - 2",
                Some("a.py::b[c-d]"),
            ),
            (PYTEST, "ERROR tests/a.py", Some("a.py")),
            (PYTEST, "ERROR    laneway:a.py:1 job failed", None),
            (TSC, "a(1,2): error TS1: T", Some("a(1,2): error TS1: T")),
            (TAP, "    not ok 2 - a - b", Some("a - b")),
            (TAP, "ok 2 - a", None),
            (CARGO, "---- library::a stdout ----", Some("library::a")),
        ] {
            assert_eq!((format.failure)(line), name);
        }
    }

    #[test]
    fn run_that_is_cut_short_or_empty_or_fails_without_a_name_is_an_error() {
        assert!(read(&TAP, "# pass 1", 0).unwrap().is_empty());
        assert_eq!(read(&TAP, "not ok 1 - a\n# pass 1", 1).unwrap(), ["a"]);
        for (output, code) in [("not ok 1 - a", 1), ("# pass 0", 0), ("# pass 1", 1)] {
            assert!(read(&TAP, output, code).is_err(), "{output}");
        }
    }
}
