//! The overview's lists of queues that need a retention, and of work that a retention or timeout ends.

use laneway_node::Node;
use laneway_node::access::Principal;
use laneway_wire::inspect::{LargeHistory, RetentionWarning, WorkflowWarning};

use crate::stamp;

const WARNINGS_LISTED: usize = 100;

pub(super) async fn retention_warnings(node: &Node, caller: &Principal) -> Vec<RetentionWarning> {
    let (mut rows, now) = (Vec::new(), node.message_queues().now());
    for (subject, note) in node.inspector().retention_warnings(caller).await {
        let mut row = RetentionWarning::default();
        row.kind = subject.kind().to_owned();
        row.name = subject.name;
        row.deletes_in_ms = note.deletes_at.map(|at| at.0.saturating_sub(now.0) / 1000);
        row.deleted_messages = note.deleted;
        row.last_deleted_at = note.last_deleted_at.map(stamp::millis);
        rows.push(row);
    }
    rows.sort_by_key(|row| row.deletes_in_ms.unwrap_or(u64::MAX));
    rows.truncate(WARNINGS_LISTED);
    rows
}

pub(super) async fn workflow_warnings(node: &Node, caller: &Principal) -> Vec<WorkflowWarning> {
    let rows = node
        .inspector()
        .late_workflows(caller)
        .await
        .into_iter()
        .map(|late| {
            let mut row = WorkflowWarning::default();
            (row.id, row.key) = (late.id.to_string(), late.key);
            (row.timeout_at, row.timed_out) = (stamp::millis(late.timeout_at), late.has_timed_out);
            row
        });
    rows.collect()
}

pub(super) fn large_histories(
    all: Vec<laneway_node::inspect::LargeHistory>,
    caller: &Principal,
) -> Vec<LargeHistory> {
    let mut rows = Vec::new();
    for history in all {
        if caller.in_default_project() && caller.can_access(&history.queue) {
            let mut row = LargeHistory::default();
            row.command = command(&history.queue);
            row.queue = history.queue;
            row.node = history.node;
            row.settled_bytes = history.settled_bytes;
            row.disk_bytes = history.disk_bytes;
            rows.push(row);
        }
    }
    rows
}

/// Operators paste this into a shell, and any producer can choose the name.
fn command(queue: &str) -> String {
    let options = "--kind lane --completed-retention 30d";
    let is_plain = queue.starts_with(|c: char| c.is_ascii_alphanumeric())
        && queue
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_plain {
        return format!("laneway ctl queue update {queue} {options}");
    }
    format!(
        "laneway ctl queue update {options} -- '{}'",
        queue.replace('\'', r"'\''")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_stays_one_argument_of_the_command() {
        for (name, end) in [
            ("", "-- ''"),
            ("--yes", "-- '--yes'"),
            ("a'$(b)", r"-- 'a'\''$(b)'"),
        ] {
            assert!(command(name).ends_with(end), "{}", command(name));
        }
    }
}
