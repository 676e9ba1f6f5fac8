//! Runs the `laneway ctl` commands of the previous release's manual with each pair of client and broker.
//!
//! The old client with the old broker is the reference. A command must keep its exit code and the fields of
//! its JSON.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use laneway_rig::{WAIT_MAX, wait_for};
use serde_json::Value;

use crate::broker::{Broker, scratch};
use crate::repo::{self, say};

/// The pages whose commands are carried out, in this order.
const RUN_PAGES: [&str; 5] = [
    "docs/cli.md",
    "docs/dead-letters.md",
    "docs/jobs.md",
    "docs/workflows.md",
    "docs/operations.md",
];

/// The commands of these pages need other nodes, keys, flags or files, so they are only parsed.
const PARSED_PAGES: [&str; 12] = [
    "docs/any-language.md",
    "docs/backup.md",
    "docs/deployment.md",
    "docs/faults.md",
    "docs/reference/edge-cases.md",
    "docs/scaling.md",
    "docs/security.md",
    "docs/sqs.md",
    "docs/tenants.md",
    "docs/tutorial.md",
    "docs/tyo-mq.md",
    "docs/upgrading.md",
];

/// Shell functions that stand in for `laneway` in a command.
const RUN: &str = r#"laneway() { shift; timeout 300 "$PROGRAM" ctl --yes --json "$@"; }"#;
const PARSE: &str = r#"laneway() { "$PROGRAM" "$@" --help; }"#;

/// The manual uses this queue without creating it.
const SETUP: &str = "laneway ctl queue create jobs";

/// The broker's address in the manual.
const ADDRESS: &str = "127.0.0.1:6632";

struct Line {
    /// As `page:line`.
    place: String,
    command: String,
    /// [`RUN`] or [`PARSE`].
    function: &'static str,
}

/// Returns the places of the commands that differ. `root` is the previous release's source.
pub(super) fn compare(root: &Path, older: &Path, newer: &Path) -> Result<Vec<String>> {
    let lines = read_lines(root)?;
    let reference = run_lines(&lines, older, older)?;
    let mut differences = Vec::new();
    for (age, client) in [("old", older), ("new", newer)] {
        let outputs = run_lines(&lines, client, newer)?;
        for ((line, old), new) in lines.iter().zip(&reference).zip(&outputs) {
            if let Some(text) = difference(old, new) {
                let name = format!("{} with the {age} ctl", line.place);
                say(format_args!("{name}: {}\n{text}", line.command));
                differences.push(name);
            }
        }
    }
    let run = lines
        .iter()
        .zip(&reference)
        .filter(|(line, _)| line.function == RUN);
    let (succeeded, failed): (Vec<_>, Vec<_>) = run.partition(|(_, output)| output.status.success());
    say(format_args!(
        "compared {} commands: in the reference {} succeed, {} fail, and the rest are only parsed",
        lines.len(),
        succeeded.len(),
        failed.len()
    ));
    Ok(differences)
}

fn read_lines(root: &Path) -> Result<Vec<Line>> {
    let mut lines = Vec::new();
    let run = RUN_PAGES.map(|page| (page, RUN));
    for (page, function) in run.into_iter().chain(PARSED_PAGES.map(|page| (page, PARSE))) {
        let text = fs::read_to_string(root.join(page)).with_context(|| format!("cannot read {page}"))?;
        let count = lines.len();
        for (number, line) in (1..).zip(text.lines()) {
            if line.starts_with("laneway ctl ")
                || (line.starts_with("echo ") && line.contains("| laneway ctl "))
            {
                lines.push(Line {
                    place: format!("{page}:{number}"),
                    command: line.to_owned(),
                    function,
                });
            }
        }
        ensure!(lines.len() > count, "{page} has no laneway ctl command");
    }
    Ok(lines)
}

/// Runs them in order, against a new broker.
fn run_lines(lines: &[Line], client: &Path, broker: &Path) -> Result<Vec<Output>> {
    let (folder, broker) = (scratch("upgrade-ctl")?, Broker::start("upgrade-broker", broker)?);
    let shell = |function: &str, command: &str| {
        let command = command.replace(ADDRESS, broker.url.trim_start_matches("http://"));
        repo::command("bash")
            .args(["-o", "pipefail", "-c", &format!("{function}\n{command}")])
            .current_dir(&folder)
            .env("PROGRAM", client)
            .env("LANEWAY_URL", &broker.url)
            .env_remove("LANEWAY_TOKEN")
            .env("XDG_CONFIG_HOME", &folder)
            .stdin(Stdio::null())
            .output()
            .context("cannot start bash")
    };
    wait_for(WAIT_MAX, || {
        shell(RUN, SETUP).ok().filter(|output| output.status.success())
    })
    .with_context(|| format!("{SETUP} keeps failing; the broker's log:\n{}", broker.log()))?;
    let outputs = lines.iter().map(|line| shell(line.function, &line.command));
    let outputs = outputs.collect();
    fs::remove_dir_all(&folder)?;
    outputs
}

fn difference(old: &Output, new: &Output) -> Option<String> {
    if old.status != new.status {
        let error = String::from_utf8_lossy(&new.stderr);
        return Some(format!("{} instead of {}: {error}", new.status, old.status));
    }
    // Some commands print a document for each message, and help is no JSON.
    let first = |output: &Output| {
        let mut documents = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        documents.next()?.ok()
    };
    match (first(old)?, first(new)) {
        (old, Some(new)) => {
            lost_field(&old, &new).map(|path| format!("`{path}` is gone or has another type"))
        }
        (_, None) => Some("it printed no JSON".to_owned()),
    }
}

/// The path of a field of `old` that `new` lacks, or has with another type. Values depend on timing, and so
/// do nulls and the lengths of lists.
fn lost_field(old: &Value, new: &Value) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(name, old)| {
            let rest = new
                .get(name)
                .map_or_else(|| Some(String::new()), |new| lost_field(old, new))?;
            Some(format!(".{name}{rest}"))
        }),
        (Value::Array(old), Value::Array(new)) => {
            lost_field(old.first()?, new.first()?).map(|rest| format!("[0]{rest}"))
        }
        (Value::Null, _) | (_, Value::Null) => None,
        _ => (std::mem::discriminant(old) != std::mem::discriminant(new)).then(String::new),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn output(code: i32, stdout: &str) -> Output {
        Output {
            status: ExitStatus::from_raw(code << 8),
            stdout: stdout.into(),
            stderr: Vec::new(),
        }
    }

    #[test]
    fn exit_codes_and_fields_must_stay() {
        let old = output(0, r#"{"rows":[{"id":1,"error":null}]}"#);
        for (code, stdout, expected) in [
            (0, r#"{"rows":[{"id":2,"error":"x","new":1}]}"#, ""),
            (0, r#"{"rows":[]}"#, ""),
            (2, r#"{"rows":[]}"#, "exit status: 2 instead of"),
            (0, r#"{"rows":[{"id":"1","error":null}]}"#, "`.rows[0].id`"),
            (0, r#"{"rows":[{"id":1}]}"#, "`.rows[0].error`"),
            (0, "done", "no JSON"),
        ] {
            let found = difference(&old, &output(code, stdout)).unwrap_or_default();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{stdout}: {found}"
            );
        }
    }
}
