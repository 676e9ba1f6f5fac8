//! The consumers that have recently asked this node for messages.
//!
//! This is soft state: it is not replicated, and the next receives rebuild it. Recording a contact never
//! fails a request. What does not fit is left out, and the listing then says that it is incomplete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::catalog::QueueFilter;
use laneway_core::ids::QueueId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};

/// How long a consumer stays listed after its last request. The libraries renew leases every 10 s or sooner.
const LISTED_FOR: Duration = Duration::from_secs(20);

const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

const PER_QUEUE_MAX: usize = 1_000;

/// One project gets this fraction of the memory for workers.
const PROJECT_DIVISOR: u64 = 4;

/// An entry without its texts. The first entry of a queue also allocates a node of a tree.
const ENTRY_BYTES: u64 = 256;
const QUEUE_BYTES: u64 = 1_024;

/// What a worker says about itself. Nodes exchange it, so its fields are fixed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Worker {
    pub host: String,
    pub pid: Option<u32>,
    pub id: String,
    pub concurrency: Option<u32>,
}

impl Worker {
    /// Its name in the record of a job.
    pub(crate) fn name(&self) -> Box<str> {
        match self.pid {
            Some(pid) if !self.host.is_empty() => format!("{}:{pid}", self.host).into(),
            _ => self.id.as_str().into(),
        }
    }
}

/// A worker, or without one all clients of the group that do not identify themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consumer {
    /// The consumer group on a lane queue.
    pub group: Option<Arc<str>>,
    pub worker: Option<Arc<Worker>>,
}

impl Consumer {
    fn bytes(&self) -> u64 {
        let group = self.group.as_ref().map_or(0, |group| group.len());
        let worker = self
            .worker
            .as_ref()
            .map_or(0, |one| one.id.len() + one.host.len());
        ENTRY_BYTES + (group + worker) as u64
    }
}

/// What a consumer receives from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Queue(QueueId),
    /// One entry serves all queues of a namespace or task, however many there are.
    Filter(QueueFilter),
    /// The workers of a queue that declare these jobs, as a form of their names.
    JobNames(QueueId, Arc<str>),
    /// The workers of a queue that have returned a job which another worker declares.
    Misses(QueueId),
}

impl Source {
    fn bytes(&self) -> u64 {
        let text_bytes = match self {
            Self::Queue(_) | Self::Misses(_) => 0,
            Self::Filter(filter) => filter
                .namespace
                .iter()
                .chain(&filter.task)
                .map(|name| name.len())
                .sum(),
            Self::JobNames(_, form) => form.len(),
        };
        QUEUE_BYTES + text_bytes as u64
    }
}

/// The consumers that one node knows. Nodes exchange it, so its fields are fixed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// Each with the time since its last request. An age does not depend on the nodes' clocks.
    pub(crate) consumers: Vec<(Consumer, Duration)>,
    pub(crate) is_truncated: bool,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    at: Instant,
    until: Instant,
}

#[derive(Debug, Default)]
struct Consumers {
    contacts: BTreeMap<Consumer, Contact>,
    /// Until when a consumer that did not fit would have been listed.
    truncated_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct Project {
    sources: BTreeMap<Source, Consumers>,
    bytes: u64,
    truncated_until: Option<Instant>,
}

impl Project {
    fn sweep(&mut self, now: Instant) {
        self.bytes = 0;
        self.sources.retain(|source, consumers| {
            consumers.contacts.retain(|_, contact| now < contact.until);
            let is_kept = !consumers.contacts.is_empty() || consumers.truncated_until > Some(now);
            if is_kept {
                self.bytes += source.bytes() + consumers.contacts.keys().map(Consumer::bytes).sum::<u64>();
            }
            is_kept
        });
    }
}

#[derive(Debug)]
struct State {
    projects: BTreeMap<String, Project>,
    charge: MemoryCharge,
    swept: Instant,
}

#[derive(Debug)]
pub(crate) struct Workers {
    state: Mutex<State>,
    bytes_max: u64,
}

impl Workers {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            state: Mutex::new(State {
                projects: BTreeMap::new(),
                charge: account.charge(MemoryKind::Workers, 0),
                swept: Instant::now(),
            }),
            bytes_max: account.plan().workers,
        }
    }

    /// Records a request of `consumer`, which may wait in a long poll for `wait`.
    pub(crate) fn record(&self, project: &str, source: Source, consumer: Consumer, wait: Duration) {
        let at = Instant::now();
        let until = at + wait + LISTED_FOR;
        self.insert(project, source, consumer, Contact { at, until });
    }

    fn insert(&self, project: &str, source: Source, consumer: Consumer, contact: Contact) {
        let State { projects, charge, .. } = &mut *self.swept_state(contact.at);
        let project = match projects.get_mut(project) {
            Some(known) => known,
            None => projects.entry(project.to_owned()).or_default(),
        };
        let mut bytes = consumer.bytes();
        if let Some(consumers) = project.sources.get_mut(&source) {
            if let Some(known) = consumers.contacts.get_mut(&consumer) {
                (known.at, known.until) = (contact.at, known.until.max(contact.until));
                return;
            }
            if consumers.contacts.len() >= PER_QUEUE_MAX {
                consumers.truncated_until = consumers.truncated_until.max(Some(contact.until));
                return;
            }
        } else {
            bytes += source.bytes();
        }
        if project.bytes + bytes > self.bytes_max / PROJECT_DIVISOR || charge.bytes() + bytes > self.bytes_max
        {
            project.truncated_until = project.truncated_until.max(Some(contact.until));
            return;
        }
        project.bytes += bytes;
        charge.resize(charge.bytes() + bytes);
        let consumers = project.sources.entry(source).or_default();
        consumers.contacts.insert(consumer, contact);
    }

    /// The live consumers of the project's sources that `includes` selects.
    pub(crate) fn list(&self, project: &str, now: Instant, includes: impl Fn(&Source) -> bool) -> Listing {
        let (state, mut listing) = (self.swept_state(now), Listing::default());
        let Some(project) = state.projects.get(project) else {
            return listing;
        };
        listing.is_truncated = project.truncated_until > Some(now);
        for (_, consumers) in project.sources.iter().filter(|(source, _)| includes(source)) {
            listing.is_truncated |= consumers.truncated_until > Some(now);
            for (consumer, contact) in &consumers.contacts {
                if now < contact.until {
                    listing.consumers.push((consumer.clone(), now - contact.at));
                }
            }
        }
        listing
    }

    /// Whether the source has had a consumer since the last sweep.
    pub(crate) fn has(&self, project: &str, source: &Source) -> bool {
        let state = self.swept_state(Instant::now());
        let project = state.projects.get(project);
        project.is_some_and(|project| project.sources.contains_key(source))
    }

    /// The forms of names that the queue's live workers declare.
    pub(crate) fn job_names(&self, project: &str, queue: QueueId, now: Instant) -> Vec<Arc<str>> {
        let state = self.swept_state(now);
        let first = Source::JobNames(queue, "".into());
        let sources = state.projects.get(project).into_iter();
        let forms = sources.flat_map(|project| project.sources.range(&first..));
        let forms = forms.map_while(|(source, workers)| match source {
            Source::JobNames(id, form) if *id == queue => Some((form, workers)),
            _ => None,
        });
        let live = forms.filter(|(_, workers)| workers.contacts.values().any(|contact| now < contact.until));
        live.map(|(form, _)| Arc::clone(form)).collect()
    }

    /// A deleted queue's id is never used again, so its consumers expire like any others.
    fn swept_state(&self, now: Instant) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if now >= state.swept + SWEEP_INTERVAL {
            state.swept = now;
            state.projects.retain(|_, project| {
                project.sweep(now);
                project.bytes > 0 || project.truncated_until > Some(now)
            });
            let bytes = state.projects.values().map(|project| project.bytes).sum();
            state.charge.resize(bytes);
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(workers: &Workers, project: &str, queue: u64, id: usize, at: Instant) {
        let worker = Worker {
            host: "host".to_owned(),
            pid: None,
            id: id.to_string(),
            concurrency: None,
        };
        let consumer = Consumer {
            group: None,
            worker: Some(Arc::new(worker)),
        };
        let until = at + LISTED_FOR;
        workers.insert(
            project,
            Source::Queue(QueueId(queue)),
            consumer,
            Contact { at, until },
        );
    }

    fn count(workers: &Workers, project: &str, queue: u64, now: Instant) -> (usize, bool) {
        let listing = workers.list(project, now, |source| *source == Source::Queue(QueueId(queue)));
        (listing.consumers.len(), listing.is_truncated)
    }

    #[test]
    fn silent_worker_is_forgotten_and_its_memory_freed() {
        let account = MemoryAccount::new(1 << 30);
        let (workers, start) = (Workers::new(&account), Instant::now());
        add(&workers, "p", 1, 1, start);
        add(&workers, "p", 1, 2, start);
        add(&workers, "p", 1, 2, start + LISTED_FOR / 2);
        assert_eq!(count(&workers, "p", 1, start + LISTED_FOR / 2), (2, false));
        assert_eq!(count(&workers, "p", 1, start + LISTED_FOR), (1, false));
        assert!(account.used_bytes(MemoryKind::Workers) > 0);
        assert_eq!(count(&workers, "p", 1, start + LISTED_FOR * 2), (0, false));
        assert_eq!(account.used_bytes(MemoryKind::Workers), 0);
    }

    #[test]
    fn long_poll_counts_until_after_its_end() {
        let (workers, wait) = (Workers::new(&MemoryAccount::new(1 << 30)), LISTED_FOR * 3);
        let start = Instant::now();
        workers.record("p", Source::Queue(QueueId(1)), Consumer::default(), wait);
        workers.record(
            "p",
            Source::Queue(QueueId(1)),
            Consumer::default(),
            Duration::ZERO,
        );
        assert_eq!(count(&workers, "p", 1, start + wait), (1, false));
        assert_eq!(
            count(&workers, "p", 1, Instant::now() + wait + LISTED_FOR),
            (0, false)
        );
    }

    #[test]
    fn full_queue_says_so_and_leaves_others_alone() {
        let (workers, now) = (Workers::new(&MemoryAccount::new(1 << 30)), Instant::now());
        (0..=PER_QUEUE_MAX).for_each(|id| add(&workers, "p", 1, id, now));
        add(&workers, "p", 2, 0, now);
        assert_eq!(count(&workers, "p", 1, now), (PER_QUEUE_MAX, true));
        assert_eq!(count(&workers, "p", 2, now), (1, false));
    }

    #[test]
    fn project_gets_a_share_of_a_bounded_total() {
        let account = MemoryAccount::new(1 << 20);
        let (workers, now) = (Workers::new(&account), Instant::now());
        let fill = |project: &str| (0..100).for_each(|queue| add(&workers, project, queue, 0, now));
        fill("greedy");
        add(&workers, "other", 1, 0, now);
        assert_eq!(count(&workers, "greedy", 99, now), (0, true));
        assert_eq!(count(&workers, "other", 1, now), (1, false));
        (0..10).for_each(|project| fill(&project.to_string()));
        assert_eq!(count(&workers, "9", 0, now), (0, true));
        assert!(account.used_bytes(MemoryKind::Workers) <= account.plan().workers);
    }
}
