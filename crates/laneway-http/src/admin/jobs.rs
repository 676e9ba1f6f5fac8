//! The Prometheus series of jobs and of job controls.

use std::sync::Arc;

use laneway_core::messages::Flag;
use laneway_node::access::{Permission, Principal};
use laneway_node::jobs::Jobs;
use laneway_node::messages::{Error, Messages, OUTCOMES, Queue};

use crate::exposition::{Page, Value};
use crate::job_state::job_state;

/// Whether the caller may learn the names of the queue and its jobs.
fn may_see(caller: &Principal, queue: &Queue) -> bool {
    let is_own = caller.project() == queue.project && caller.can_access(&queue.name);
    caller.check(Permission::Monitor).is_ok() || is_own && caller.check(Permission::QueuesList).is_ok()
}

pub(super) fn ended(page: &mut Page, messages: &Messages, caller: &Principal) {
    for totals in messages.job_totals() {
        if !may_see(caller, &totals.queue) {
            continue;
        }
        let labels = [
            ("project", &*totals.queue.project),
            ("queue", &totals.queue.name),
            ("name", &totals.name),
        ];
        for (state, count) in OUTCOMES.into_iter().zip(totals.counts) {
            let labels = [
                labels[0],
                labels[1],
                labels[2],
                ("outcome", job_state(state).as_str()),
            ];
            let help = "Jobs that ended in the partitions that this node led.";
            page.add("jobs_total", help, &labels, Value::Int(count));
        }
        let help =
            "Attempts of jobs that were nacked or whose lease expired, in the partitions that this node led.";
        page.add(
            "job_failed_attempts_total",
            help,
            &labels,
            Value::Int(totals.failed_attempts),
        );
        let help = "How long the last attempt of a job ran.";
        page.add(
            "job_duration_seconds",
            help,
            &labels,
            Value::NodeHistogram(totals.durations),
        );
    }
}

pub(super) fn throttled(page: &mut Page, messages: &Messages, caller: &Principal) {
    for (queue, limit, time) in messages.throttled_times() {
        if !may_see(caller, &queue) {
            continue;
        }
        let labels = [
            ("project", &*queue.project),
            ("queue", &queue.name),
            ("limit", limit.as_str()),
        ];
        let help = "Time in which this node saw a limit hold back messages of a message queue.";
        page.add(
            "throttled_seconds_total",
            help,
            &labels,
            Value::Float(time.as_secs_f64()),
        );
    }
}

#[rustfmt::skip]
pub(super) fn workflows(page: &mut Page, jobs: &Jobs) {
    page.add_all(&[], &[
        ("workflows_parked", jobs.parked_workflows(), "Workflows that wait for a dead letter's replay, in the partitions that this node leads."),
    ]);
}

#[rustfmt::skip]
pub(super) async fn queues(page: &mut Page, messages: &Messages, queues: &[Arc<Queue>]) -> Result<(), Error> {
    for (queue, counts) in queues.iter().zip(messages.control_counts(queues).await?) {
        let labels = [("project", &*queue.project), ("queue", &*queue.name)];
        page.add_all(&labels, &[
            ("message_queue_scheduled", counts.scheduled, "Messages that were sent for later and are not due."),
            ("message_queue_overdue_seconds", counts.lag_ms / 1000, "How long a message has been due, or expired, without being released or removed; 0 if none."),
            ("message_queue_expired_total", counts.expired, "Messages that outlived their ttl or the retention."),
        ]);
        for (priority, (visible, _)) in counts.priorities.into_iter().filter(|_| queue.has(Flag::Priorities)) {
            page.add_all(&[labels[0], labels[1], ("priority", &priority.to_string())], &[
                ("message_queue_priority_visible", visible, "Messages of one priority that can be received."),
            ]);
        }
    }
    Ok(())
}
