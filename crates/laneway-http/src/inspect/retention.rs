//! The overview's list of lane queues that need a retention.

use laneway_node::access::Principal;
use laneway_node::internal;
use laneway_wire::inspect::LargeHistory;

pub(super) fn large_histories(all: Vec<internal::LargeHistory>, caller: &Principal) -> Vec<LargeHistory> {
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
