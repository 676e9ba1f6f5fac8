//! Scenarios that disturb the nodes while producers and workers run.
//!
//! Producers run until the faults are over, and each step waits for their progress. So every fault meets
//! traffic, however slow the machine is.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use laneway_rig::{Process, Signal, WAIT_MAX};

use super::cluster::{Cluster, NODES};
use super::subject::{Event, Kind, Subject, expect_exit, in_parallel};
use crate::repo;

const LANES: u64 = 4;

/// Sends that an agent starts in a lane before it waits for them.
const BURST: u64 = 4;

const PAUSE_MS: u32 = 700;

/// Leaves time within a lease to give up on a hung node.
pub(super) const REQUEST_TIMEOUT_MS: u32 = 4000;

/// Outlasts a failover, so no handler has a reason to run twice. A receive whose response is lost delays its
/// messages this long.
const LEASE_SECONDS: u32 = 20;

pub(super) fn kills(cluster: &mut Cluster, subjects: &[Subject]) -> Result<()> {
    let load = Load::start(subjects)?;
    for node in NODES {
        cluster.node(node).kill()?;
        load.wait_for_sends()?;
        cluster.restart(node)?;
    }
    load.finish()
}

/// Sends and handlers go on while a node accepts connections and never responds. It then gets to its stale
/// requests.
pub(super) fn hung_node(cluster: &mut Cluster, subjects: &[Subject]) -> Result<()> {
    let load = Load::start(subjects)?;
    cluster.node(1).signal(Signal::STOP)?;
    load.wait_for_sends()?;
    load.wait_for_workers()?;
    cluster.node(1).signal(Signal::CONT)?;
    load.wait_for_sends()?;
    load.finish()
}

/// Two workers share each queue while the number of partitions doubles.
pub(super) fn split(cluster: &mut Cluster, subjects: &[Subject]) -> Result<()> {
    let mut load = Load::start(subjects)?;
    load.workers.extend(in_parallel(subjects, worker)?);
    load.wait_for_sends()?;
    repo::output(cluster.ctl().args(["cluster", "grow", "--partitions", "6"]))?;
    load.wait_for_sends()?;
    load.finish()
}

/// Restarts each node in turn, and then the workers.
pub(super) fn rolling_restart(cluster: &mut Cluster, subjects: &[Subject]) -> Result<()> {
    let mut load = Load::start(subjects)?;
    for node in NODES {
        cluster.node(node).stop(WAIT_MAX)?;
        cluster.restart(node)?;
        load.wait_for_sends()?;
    }
    let mut old = std::mem::replace(&mut load.workers, in_parallel(subjects, worker)?);
    for worker in &mut old {
        worker.signal(Signal::TERM)?;
    }
    for (subject, worker) in subjects.iter().zip(&mut old) {
        expect_exit(worker, 0).with_context(|| subject.queue.clone())?;
    }
    load.wait_for_sends()?;
    load.finish()
}

struct Load<'a> {
    subjects: &'a [Subject],
    producers: Vec<Process>,
    workers: Vec<Process>,
}

impl<'a> Load<'a> {
    fn start(subjects: &'a [Subject]) -> Result<Self> {
        let agents = in_parallel(subjects, |subject| {
            subject.create(1000)?;
            let producer = subject.producer(&subject.api.agent_token, LANES, 100_000, PAUSE_MS)?;
            let worker = worker(subject)?;
            subject.wait_for_event("done", 0)?;
            Ok((producer, worker))
        })?;
        let (producers, workers) = agents.into_iter().unzip();
        Ok(Self {
            subjects,
            producers,
            workers,
        })
    }

    /// Waits until every lane has finished a send that started after this call.
    fn wait_for_sends(&self) -> Result<()> {
        let waits = in_parallel(self.subjects, |subject| {
            let newest = subject.numbers("sent")?.into_iter().max().unwrap_or(0);
            let goal = (newest / BURST + 2) * BURST;
            subject.wait("sends to succeed", || {
                let sent = subject.messages("sent")?;
                Ok((0..LANES).all(|lane| sent.contains(&(format!("l{lane}"), goal))))
            })
        });
        waits.map(drop)
    }

    /// Waits until everything sent so far was handled.
    fn wait_for_workers(&self) -> Result<()> {
        in_parallel(self.subjects, wait_until_handled).map(drop)
    }

    fn finish(mut self) -> Result<()> {
        for (subject, producer) in self.subjects.iter().zip(&mut self.producers) {
            producer.kill().with_context(|| subject.queue.clone())?;
        }
        in_parallel(self.subjects, |subject| {
            wait_until_handled(subject)?;
            subject.wait_until_drained()?;
            check(&subject.events()?, subject.kind != Kind::Standard)
        })?;
        self.workers.iter_mut().try_for_each(Process::ensure_running)
    }
}

fn worker(subject: &Subject) -> Result<Process> {
    subject.worker(&subject.api.agent_token, 4, LEASE_SECONDS)
}

fn wait_until_handled(subject: &Subject) -> Result<()> {
    let sent = subject.messages("sent")?;
    subject.wait("every sent message to be handled", || {
        Ok(subject.messages("done")?.is_superset(&sent))
    })
}

/// No message was handled twice. With `is_ordered`, each lane's were handled one at a time, in order and
/// without gaps.
fn check(events: &[Event], is_ordered: bool) -> Result<()> {
    let mut started = BTreeSet::new();
    let mut finished = BTreeMap::<&str, u64>::new();
    for event in events {
        let next = finished.entry(&event.lane).or_default();
        match event.name.as_str() {
            "sent" => {}
            "done" => *next += 1,
            name => {
                ensure!(name == "start", "unexpected event: {event:?}");
                ensure!(
                    started.insert((&event.lane, event.n)),
                    "stored or handled twice: {event:?}"
                );
                ensure!(
                    !is_ordered || event.n == *next,
                    "expected message {next}: {event:?}"
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_gaps_and_overlaps_are_found() {
        let passes = |history: &[(&str, u64)], is_ordered| {
            let event = |&(name, n): &(&str, u64)| Event {
                name: name.to_owned(),
                n,
                ..Event::default()
            };
            check(&Vec::from_iter(history.iter().map(event)), is_ordered).is_ok()
        };
        assert!(passes(
            &[("start", 0), ("done", 0), ("start", 1), ("done", 1)],
            true
        ));
        assert!(!passes(&[("start", 0), ("done", 0), ("start", 0)], false));
        assert!(!passes(&[("start", 0), ("done", 0), ("start", 2)], true));
        assert!(!passes(&[("start", 0), ("start", 1)], true));
        assert!(passes(&[("start", 1), ("start", 0)], false));
        assert!(!passes(&[("start", 0), ("cancelled", 0)], false));
    }
}
