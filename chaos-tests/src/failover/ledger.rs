//! What became of each job, and the table that sums it up.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use time::OffsetDateTime;

use super::Fault;
use super::agent::Client;
use crate::stats::say;

const SEND_MAX: Duration = Duration::from_secs(2);
const START_MAX: Duration = Duration::from_secs(5);

/// Added to both behind one address, and for a fault that leaves the leader's heartbeats running.
const ALLOWANCE: Duration = Duration::from_secs(1);

/// A slower job is listed in the timeline.
const SLOW: Duration = Duration::from_millis(500);

const HEADER: &str = "| Fault | Client | Jobs | Slowest send, s | Slowest start, s | Errors | Failed | Missing | Repeated | Missed targets |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |
";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Latency,
    OneAddress,
    Untimed,
    ExactlyOnce,
}

pub(super) struct Job {
    pub(super) client: Client,
    pub(super) id: String,
    pub(super) failure: Option<String>,
    fault: Option<Fault>,
    is_before_fault: bool,
    ordered: Instant,
    sent: Option<Duration>,
    pub(super) starts: Vec<Duration>,
    error: Option<String>,
}

impl Job {
    pub(super) fn has_run(&self) -> bool {
        self.sent.is_some() && !self.starts.is_empty()
    }

    /// Its send has not returned, or it has not started, and nothing says why.
    pub(super) fn is_missing(&self) -> bool {
        !self.has_run() && self.error.is_none() && self.failure.is_none()
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// A job's number is its index.
    pub(super) jobs: Vec<Job>,
    /// The senders pause at this many jobs.
    pub(super) jobs_max: usize,
    /// The fault that new jobs count for. Without one, they only warm up.
    pub(super) fault: Option<Fault>,
    pub(super) is_before_fault: bool,
    notes: Vec<(Instant, String)>,
}

impl Ledger {
    pub(super) fn is_sending(&self, client: Client) -> bool {
        self.jobs.len() < self.jobs_max
            && (client != Client::Nats || self.fault.is_none_or(Fault::includes_nats))
    }

    pub(super) fn add(&mut self, client: Client) -> usize {
        self.jobs.push(Job {
            client,
            id: String::new(),
            failure: None,
            fault: self.fault,
            is_before_fault: self.is_before_fault,
            ordered: Instant::now(),
            sent: None,
            starts: Vec::new(),
            error: None,
        });
        self.jobs.len() - 1
    }

    /// Records a line of an agent.
    pub(super) fn record(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let event = words.next().unwrap_or_default();
        let job = words
            .next()
            .and_then(|n| self.jobs.get_mut(n.parse::<usize>().ok()?));
        let detail = words.next().unwrap_or_default().to_owned();
        match (event, job) {
            ("sent", Some(job)) => {
                job.sent = Some(job.ordered.elapsed());
                job.id = detail;
            }
            ("error", Some(job)) => {
                job.sent = Some(job.ordered.elapsed());
                job.error = Some(detail);
            }
            ("start", Some(job)) => job.starts.push(job.ordered.elapsed()),
            ("failed", Some(job)) => job.failure = Some(detail),
            _ => self.note(format!("an agent printed {line:?}")),
        }
    }

    pub(super) fn note(&mut self, text: String) {
        say(format_args!("{text}"));
        self.notes.push((Instant::now(), format!("== {text}")));
    }

    /// Prints the table, and writes it and the timeline to `dir`. Returns whether Laneway met every target.
    pub(super) fn report(&self, target: Target, dir: &Path) -> Result<bool> {
        let mut rows: BTreeMap<_, Vec<&Job>> = BTreeMap::new();
        for job in &self.jobs {
            if let Some(fault) = job.fault {
                rows.entry((fault, job.client)).or_default().push(job);
            }
        }
        let mut table = HEADER.to_owned();
        let mut passed = true;
        for ((fault, client), jobs) in rows {
            let (cells, missed) = summarize(&jobs, target);
            table += &format!("| {fault:?} | {client:?} | {cells} | {} |\n", missed.join(", "));
            passed &= missed.is_empty() || matches!(client, Client::Nats | Client::Boto3);
        }
        say(format_args!("\n{table}"));
        std::fs::write(dir.join("table.md"), table)?;
        std::fs::write(dir.join("timeline.log"), self.timeline())?;
        Ok(passed)
    }

    /// The faults and the slow or wrong jobs, in UTC like the nodes' logs.
    fn timeline(&self) -> String {
        let mut lines = self.notes.clone();
        for job in &self.jobs {
            let Job {
                client,
                id,
                sent,
                starts,
                ..
            } = job;
            let problem = job.error.as_deref().or(job.failure.as_deref());
            if problem.is_some()
                || starts.len() != 1
                || starts[0] > SLOW
                || sent.is_none_or(|took| took > SLOW)
            {
                let problem = problem.unwrap_or_default();
                let text = format!(
                    "{client:?} send {:.2?} starts {starts:.2?} {id} {problem}",
                    sent.as_slice()
                );
                lines.push((job.ordered, text));
            }
        }
        lines.sort();
        let line = |(at, text): (Instant, String)| {
            let (hour, minute, second, ms) = (OffsetDateTime::now_utc() - at.elapsed()).to_hms_milli();
            format!("{hour:02}:{minute:02}:{second:02}.{ms:03} {text}\n")
        };
        lines.into_iter().map(line).collect()
    }
}

/// A row's figures, and the targets that they miss.
fn summarize(jobs: &[&Job], target: Target) -> (String, Vec<&'static str>) {
    let count = |matches: fn(&Job) -> bool| jobs.iter().filter(|job| matches(job)).count();
    let send = jobs.iter().filter_map(|job| job.sent).max().unwrap_or_default();
    let after_fault = jobs.iter().filter(|job| !job.is_before_fault);
    let start = after_fault
        .filter_map(|job| job.starts.first().copied())
        .max()
        .unwrap_or_default();
    let errors = count(|job| job.error.is_some());
    let failed = count(|job| job.failure.is_some());
    let missing = count(Job::is_missing);
    let repeated = count(|job| job.starts.len() > 1);
    let is_hidden = count(|job| matches!(job.fault, Some(Fault::Deaf | Fault::DiskHang))) > 0;
    let allowance = ALLOWANCE * u32::from(target == Target::OneAddress || is_hidden);
    let is_timed = !matches!(target, Target::Untimed | Target::ExactlyOnce);
    let checks = [
        (is_timed && send > SEND_MAX + allowance).then_some("send"),
        (is_timed && start > START_MAX + allowance).then_some("start"),
        (errors > 0).then_some("errors"),
        (failed > 0).then_some("failed"),
        (missing > 0).then_some("missing"),
        (target == Target::ExactlyOnce && repeated > 0).then_some("repeated"),
    ];
    let cells = format!(
        "{} | {:.2} | {:.2} | {errors} | {failed} | {missing} | {repeated}",
        jobs.len(),
        send.as_secs_f64(),
        start.as_secs_f64()
    );
    (cells, checks.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missed_target_is_named() {
        let missed = |lines: &[&str], target| {
            let mut ledger = Ledger::default();
            ledger.add(Client::Rust);
            ledger.jobs[0].ordered -= 2 * START_MAX;
            lines.iter().for_each(|line| ledger.record(line));
            summarize(&[&ledger.jobs[0]], target).1.join(", ")
        };
        assert_eq!(missed(&["sent 0 id", "start 0"], Target::Latency), "send, start");
        assert_eq!(missed(&["sent 0 id"], Target::Untimed), "missing");
        for (lines, expected) in [
            (&["start 0", "sent 0 id"][..], ""),
            (&["sent 0 id"], "missing"),
            (&["start 0"], "missing"),
            (&["error 0 no quorum"], "errors"),
            (&["sent 0 id", "start 0", "failed 0 no result"], "failed"),
            (&["sent 0 id", "start 0", "start 0"], "repeated"),
        ] {
            assert_eq!(missed(lines, Target::ExactlyOnce), expected);
        }
    }
}
