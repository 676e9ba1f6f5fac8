//! Warns of workflows that are near their timeout, or that it has cancelled.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use laneway_core::messages::workflows::WorkflowId;
use laneway_core::partition::MessageTables;
use laneway_core::time::{Stamps, WallTime};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Inspector;
use crate::access::{Permission, Principal};
use crate::routing::{AtNode, Connection, ENCODED_UNIT, unit_body};

const SCANNED_PER_PARTITION: usize = 100;
const KEPT_PER_PROJECT: usize = 20;
const REMEMBERED_SECONDS_MAX: u32 = 7 * 86_400;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateWorkflow {
    pub id: WorkflowId,
    pub key: Option<String>,
    pub timeout_at: WallTime,
    pub has_timed_out: bool,
    project: String,
    /// Until then, the warning of a timeout outlasts the workflow's record.
    remembered_until: WallTime,
}

/// Asks a node for its [`LateWorkflow`]s.
#[derive(Debug)]
pub(crate) struct ReadLateWorkflows;
unit_body!(ReadLateWorkflows, ENCODED_UNIT);

pub(super) fn find_late_workflows(tables: &MessageTables, now: Stamps) -> Vec<LateWorkflow> {
    let late = tables.late_workflows(now.wall).take(SCANNED_PER_PARTITION);
    let late = late.map(|(id, workflow)| {
        let seconds = workflow.plan.timeout_seconds.min(REMEMBERED_SECONDS_MAX);
        LateWorkflow {
            id,
            key: workflow.plan.key.clone(),
            timeout_at: workflow.timeout_at(),
            has_timed_out: workflow.has_timed_out(),
            project: workflow.plan.project.clone(),
            remembered_until: workflow
                .ended
                .map_or(WallTime(0), |ended| ended.plus_seconds(seconds.into())),
        }
    });
    late.collect()
}

/// Each workflow once, and for each project those whose timeout is nearest to `now`.
fn keep_nearest(all: &mut Vec<LateWorkflow>, now: WallTime) {
    all.sort_by_key(|late| {
        (
            late.timeout_at.0.abs_diff(now.0),
            late.id,
            Reverse(late.has_timed_out),
        )
    });
    all.dedup_by_key(|late| late.id);
    let mut counts = BTreeMap::<String, usize>::new();
    all.retain(|late| {
        let count = counts.entry(late.project.clone()).or_default();
        *count += 1;
        *count <= KEPT_PER_PROJECT
    });
}

impl Inspector {
    /// Covers this node and the peers that respond in time. It is empty for a caller who may not list every
    /// workflow of the project.
    pub fn late_workflows<'a>(&'a self, caller: &'a Principal) -> BoxFuture<'a, Vec<LateWorkflow>> {
        Box::pin(async move {
            if caller.has_patterns() || caller.check(Permission::Peek).is_err() {
                return Vec::new();
            }
            let mut all = self.late_workflows.lock().clone();
            all.extend(self.ask_peers(&ReadLateWorkflows).await.received().flatten());
            all.retain(|late| late.project == caller.project());
            keep_nearest(&mut all, self.messages.now());
            all
        })
    }

    /// Takes what this node found in the partitions that it leads, and logs what is new.
    pub(super) fn note_late_workflows(&self, mut found: Vec<LateWorkflow>) {
        let (mut known, now) = (self.late_workflows.lock(), self.messages.now());
        found.extend(known.iter().filter(|late| now < late.remembered_until).cloned());
        keep_nearest(&mut found, now);
        for late in found.iter().filter(|late| !known.contains(late)) {
            let (project, key) = (late.project.as_str(), late.key.as_deref());
            if late.has_timed_out {
                warn!(project, workflow = %late.id, key, "workflow was cancelled by its timeout");
            } else {
                let in_seconds = late.timeout_at.0.saturating_sub(now.0) / 1_000_000;
                warn!(project, workflow = %late.id, key, in_seconds, "workflow will be cancelled by its timeout");
            }
        }
        *known = found;
    }
}

impl AtNode for ReadLateWorkflows {
    const CONNECTION: Connection = Connection::Control;
    type Host = Inspector;
    type Answer = Vec<LateWorkflow>;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<Self::Answer, String> {
        Ok(inspector.late_workflows.lock().clone())
    }
}
