//! The task that looks for messages near the end of their retention and for late workflows, and logs this
//! node's warnings.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::ids::{LaneId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, PartitionHandle, Running};
use laneway_replica::retention_notes::RetentionNote;
use laneway_replica::tasks::report_request_error;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::RetentionSubject;
use crate::api::RequestError;
use crate::background::{Runner, Task};
use crate::inspect::Inspector;
use crate::inspect::timeouts::find_late_workflows;
use crate::messages::leader::Leader;
use crate::messages::retention::warning_cutoff;

/// The last quarter of a message queue's shortest retention is three times as long.
const INTERVAL: Duration = Duration::from_secs(5);

/// With many unsettled lanes, the interval grows to this many times the duration of a search.
const INTERVAL_PER_DURATION: u32 = 50;
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The least times between two log lines about one queue.
const UPCOMING_LOG_SECONDS: u64 = 3_600;
const DELETED_LOG_SECONDS: u64 = 60;

impl Inspector {
    pub(crate) async fn watch_retention(&self, runner: &Runner) {
        let replicas = &self.router.replicas;
        let mut logged = BTreeMap::<RetentionSubject, Logged>::new();
        let mut interval = INTERVAL;
        loop {
            sleep(interval).await;
            let (started, mut late) = (Instant::now(), Vec::new());
            for id in self.router.partition_ids() {
                let Some(partition) = replicas.partition(id).filter(|_| replicas.leads(id)) else {
                    replicas.retention_notes().set_upcoming(id, Vec::new());
                    continue;
                };
                if let Err(error) = find_upcoming(replicas, partition).await {
                    report_request_error(error.class, error);
                }
                let found =
                    partition.look(|running| find_late_workflows(running.machine.messages(), running.now()));
                late.extend(found.await.unwrap_or_default());
            }
            self.note_late_workflows(late);
            let warnings = self.name_warnings(&self.own_notes());
            logged.retain(|subject, _| warnings.contains_key(subject));
            for (subject, note) in warnings {
                let logged = logged.entry(subject.clone()).or_default();
                logged.update(&subject, note, self.messages.now());
            }
            interval = (started.elapsed() * INTERVAL_PER_DURATION).clamp(INTERVAL, INTERVAL_MAX);
            runner.record(Task::RetentionWarnings, Ok::<(), String>(()));
        }
    }
}

/// Updates this node's notes of a partition that it leads.
pub(crate) async fn find_upcoming(
    replicas: &Replicas,
    partition: &PartitionHandle,
) -> Result<(), RequestError> {
    let mut times = Leader::new(replicas, partition)?.upcoming_deletions().await?;
    let lanes = partition.scan_lanes(LaneScan::new(None).for_unsettled(), OldLanes::default());
    times.extend(lanes.await?.answer.deletes_at);
    replicas.retention_notes().set_upcoming(partition.id, times);
    Ok(())
}

/// Finds the lane queues with an unsettled message in the last quarter of its retention.
#[derive(Default)]
struct OldLanes {
    deletes_at: BTreeMap<QueueId, WallTime>,
}

impl LaneVisitor for OldLanes {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        let row = running.machine.queue(view.queue);
        let row = row.filter(|row| row.is_shown() && row.settings.retention_enabled);
        let seconds = row.map_or(0, |row| row.settings.retention_seconds);
        if seconds == 0 {
            return Visit::SkipQueue;
        }
        let first = running.first_unsettled(lane, view);
        if first >= running.machine.kept_from(lane).unwrap_or(view.tail) {
            return Visit::Next;
        }
        // The payload store may have to read the disk.
        let stored = if first.plus(1) == view.tail {
            view.newest
        } else {
            running.payloads().stamp_near(lane, first).unwrap_or(view.newest)
        };
        if stored < warning_cutoff(running.now().wall, seconds) {
            let at = stored.plus_seconds(seconds);
            let earliest = self.deletes_at.entry(view.queue).or_insert(at);
            *earliest = at.min(*earliest);
        }
        Visit::Next
    }
}

/// What the log has said of one queue.
#[derive(Default)]
struct Logged {
    next_upcoming: WallTime,
    next_deleted: WallTime,
    deleted: u64,
}

impl Logged {
    fn update(&mut self, subject: &RetentionSubject, note: RetentionNote, now: WallTime) {
        let (kind, project, queue) = (subject.kind(), subject.project.as_str(), subject.name.as_str());
        if let Some(at) = note.deletes_at
            && now >= self.next_upcoming
        {
            let in_seconds = at.0.saturating_sub(now.0) / 1_000_000;
            warn!(
                kind,
                project, queue, in_seconds, "retention will delete unsettled messages"
            );
            self.next_upcoming = now.plus_seconds(UPCOMING_LOG_SECONDS);
        }
        // The count falls when old deletions are forgotten.
        self.deleted = self.deleted.min(note.deleted);
        let count = note.deleted - self.deleted;
        if count > 0 && now >= self.next_deleted {
            warn!(
                kind,
                project, queue, count, "retention deleted unsettled messages"
            );
            self.deleted = note.deleted;
            self.next_deleted = now.plus_seconds(DELETED_LOG_SECONDS);
        }
    }
}
