//! The load from which `cargo xtask pgo` learns which code is hot.

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::library::Library;
use crate::library_jobs::{Kind, LibraryJobs};
use crate::messages::MessageQueues;
use crate::table::WORKLOADS;
use crate::workload::{CYCLE, Workload};
use crate::{Args, state, tls, topics};

/// Each push has a log entry and a sync of its own.
const LONE_PUSH: Workload = Workload::Push {
    batch: 1,
    in_flight: 1,
};

pub(crate) async fn run(args: &Args) -> Result<String> {
    let mut training = Training::default();
    let (cluster, lanes) = Cluster::dev(&args.binary, 3, None).await?;
    let (messages, library) = (MessageQueues(lanes.clone()), Library::new(lanes.clone())?);
    for (name, workload) in WORKLOADS {
        training.record(name, workload.run(&cluster, &lanes, args.window()).await);
        training.record(name, workload.run(&cluster, &messages, args.window()).await);
        training.record(name, workload.run(&cluster, &library, args.window()).await);
    }
    let jobs = LibraryJobs::new(lanes.clone(), Kind::Jobs)?;
    training.record("named jobs", CYCLE.run(&cluster, &jobs, args.window()).await);
    training.record(
        "lone pushes",
        LONE_PUSH.run(&cluster, &lanes, args.window()).await,
    );
    drop(cluster);
    let (cluster, lanes) = Cluster::dev(&args.binary, 1, None).await?;
    training.record("one node", LONE_PUSH.run(&cluster, &lanes, args.window()).await);
    drop(cluster);
    training.record("TLS and authentication", tls::run(args, 10).await);
    training.record("topics", topics::run(args, 2_000).await);
    training.record("KV and timers", state::run(args, 10_000).await);
    training.finish()
}

/// A busy build machine fails some requests. That ends a workload early, and what it ran until then is still
/// in the profile.
#[derive(Default)]
struct Training {
    completed: usize,
    failed: usize,
}

impl Training {
    fn record<T>(&mut self, name: &str, result: Result<T>) {
        match result {
            Ok(_) => self.completed += 1,
            Err(error) => {
                eprintln!("warning: the workload \"{name}\" ended early: {error:#}");
                self.failed += 1;
            }
        }
    }

    fn finish(self) -> Result<String> {
        let total = self.completed + self.failed;
        let summary = format!("{} of {total} workloads completed", self.completed);
        ensure!(
            self.completed > self.failed,
            "only {summary}, which is too few for a profile"
        );
        Ok(summary + "\n")
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn most_workloads_must_complete() {
        let finish = |outcomes: &[bool]| {
            let mut training = Training::default();
            for completed in outcomes {
                training.record("push", completed.then_some(()).ok_or_else(|| anyhow!("429")));
            }
            training.finish()
        };
        assert_eq!(
            finish(&[true, false, true]).unwrap(),
            "2 of 3 workloads completed\n"
        );
        assert!(finish(&[true, false]).is_err());
    }
}
