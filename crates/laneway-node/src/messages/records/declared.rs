//! The names of the jobs that a queue's live workers declare. A job that reaches a worker without its
//! function is kept for those.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::QueueId;
use laneway_core::messages::jobs::{NAME_BYTES_MAX, clipped};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::messages::{Messages, Queue, QueueRef};
use crate::routing::AtNode;
use crate::waiting::workers::{Consumer, Source};

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Well above the time in which a leader's signal reaches another node.
const HESITATION_MILLIS_MAX: u64 = 50;

type Names = BTreeSet<Box<str>>;

/// Asks a node which of these names its workers of a queue declare.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindDeclared(QueueId, Names);

impl Messages {
    /// Notes the names in a worker's renewal. They are a form, which is decoded only when a job needs it.
    pub fn renew_job_names(&self, queue: &QueueRef, form: Arc<str>) {
        if let Ok(queue) = self.find(queue) {
            self.record_job_names(&queue, form, Duration::ZERO);
        }
    }

    pub(crate) fn record_job_names(&self, queue: &Queue, form: Arc<str>, wait: Duration) {
        let source = Source::JobNames(queue.queue_id(), form);
        let workers = &self.waiters.workers;
        workers.record(&queue.project, source, Consumer::default(), wait);
    }

    /// Notes that a worker at this node has returned a job which another worker declares.
    pub(super) fn record_miss(&self, queue: &Queue) {
        let (workers, source) = (&self.waiters.workers, Source::Misses(queue.queue_id()));
        workers.record(&queue.project, source, Consumer::default(), Duration::ZERO);
    }

    /// A random pause for a woken receive while this node's workers miss jobs. Otherwise those nearest to the
    /// leader would win every delivery, and the job would never reach its own worker.
    pub(crate) fn hesitation(&self, queue: &Queue) -> Option<Duration> {
        let source = Source::Misses(queue.queue_id());
        let has_misses = self.waiters.workers.has(&queue.project, &source);
        has_misses.then(|| Duration::from_millis(rand::random_range(0..=HESITATION_MILLIS_MAX)))
    }

    /// Those of the names that a live worker declares, as far as the nodes respond.
    pub(crate) async fn declared_among(&self, queue: QueueId, names: Names) -> Names {
        let request = FindDeclared(queue, names);
        let mut declared = self.declared_here(&request);
        if declared.len() < request.1.len() {
            let peers = self.router.responding_peers();
            let responses = self.router.ask_nodes(peers, PEER_TIMEOUT, &request).await;
            declared.extend(responses.received().flatten());
        }
        declared
    }

    fn declared_here(&self, FindDeclared(queue, names): &FindDeclared) -> Names {
        let Some(row) = self.catalog(|catalog| catalog.queue(*queue).cloned()) else {
            return Names::new();
        };
        let forms = self
            .waiters
            .workers
            .job_names(&row.project, *queue, Instant::now());
        let all = forms
            .iter()
            .flat_map(|form| form_urlencoded::parse(form.as_bytes()));
        all.filter_map(|(name, _)| names.get(clipped(&name, NAME_BYTES_MAX)).cloned())
            .collect()
    }
}

impl AtNode for FindDeclared {
    type Host = Messages;
    type Answer = Names;

    async fn run(self, messages: &Messages, _: u16) -> Result<Names, String> {
        Ok(messages.declared_here(&self))
    }
}
