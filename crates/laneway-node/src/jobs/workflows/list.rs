//! Listing a project's workflows across partitions, and counting the parked ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{JobId, Label, PackQuery, PackScan};
use laneway_core::messages::workflows::{Workflow, WorkflowId, WorkflowState};
use laneway_core::partition::MessageTables;
use laneway_replica::Replicas;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::read::{PAGE_BYTES_MAX, SCAN_MAX, WorkflowStatus, workflow_bytes};
use crate::api::RequestError;
use crate::budget;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::read::Response;
use crate::messages::{Error, Page, PageRequest, WallTime, validate};
use crate::routing::AtLeader;

const STATES: [WorkflowState; 5] = [
    WorkflowState::Running,
    WorkflowState::Parked,
    WorkflowState::Succeeded,
    WorkflowState::Failed,
    WorkflowState::Cancelled,
];

/// Packed workflows that one page takes from a partition. They are decoded before the page's size is known.
const PACKED_MAX: usize = 128;

/// A place in the listing, whose order is descending.
type Key = (WallTime, WorkflowId);

/// The parked workflows of each partition, as of its last round of upkeep on this node.
#[derive(Debug, Default)]
pub(crate) struct Parked(Mutex<BTreeMap<PartitionId, u64>>);

impl Parked {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionId, u64>> {
        self.0.lock()
    }
}

impl Jobs {
    /// Newest first. A page may be short or empty and still have a cursor.
    pub fn workflows<'a>(
        &'a self,
        project: &'a str,
        state: Option<WorkflowState>,
        page: &'a PageRequest,
    ) -> Response<'a, Page<WorkflowStatus>> {
        Box::pin(async move {
            let cursor: Option<String> = validate::page(page).map_err(failed)?;
            let before =
                cursor.map(|text| parse_cursor(&text).ok_or_else(|| failed(Error::invalid_cursor())));
            let before = before.transpose()?;
            let grant = budget::reserve(0..=PAGE_BYTES_MAX).await?;
            let list = ListWorkflows {
                project: project.to_owned(),
                state,
                before,
                limit: page.limit,
                bytes_max: grant.bytes() / u64::from(self.router.slots().count()),
            };
            let (mut all, mut end) = (Vec::new(), None);
            for (found, its_end) in self.router.ask_all(list).await? {
                all.extend(found);
                end = end.max(its_end);
            }
            let all = all.iter().map(|status| (status.id, &status.workflow)).collect();
            let (items, end) = first_page(all, end, page.limit, u64::MAX);
            grant.keep(items.iter().map(WorkflowStatus::bytes).sum());
            let next_cursor = end.map(|(created, id)| format!("{}.{id}", created.0));
            Ok(Page { items, next_cursor })
        })
    }

    /// In the partitions that this node leads.
    pub fn parked_workflows(&self) -> u64 {
        let parked = self.parked.lock();
        let led = parked
            .iter()
            .filter(|(partition, _)| self.replicas.leads(**partition));
        led.map(|(_, count)| count).sum()
    }
}

fn parse_cursor(text: &str) -> Option<Key> {
    let (created, id) = text.split_once('.')?;
    Some((WallTime(created.parse().ok()?), id.parse().ok()?))
}

/// Workflows in order, and the place after which there may be more.
type Listed = (Vec<WorkflowStatus>, Option<Key>);

/// Merges several scans, which are all complete only down to `end`.
fn first_page(mut all: Vec<(WorkflowId, &Workflow)>, end: Option<Key>, limit: u32, bytes_max: u64) -> Listed {
    all.retain(|(id, workflow)| Some((workflow.created, *id)) >= end);
    all.sort_unstable_by_key(|(id, workflow)| Reverse((workflow.created, *id)));
    let (mut items, mut bytes, mut last) = (Vec::new(), 0, None);
    for (id, workflow) in all {
        if items.len() == limit as usize || bytes > bytes_max {
            return (items, last);
        }
        bytes += workflow_bytes(workflow);
        last = Some((workflow.created, id));
        items.push(WorkflowStatus {
            id,
            workflow: workflow.clone(),
            counts: Vec::new(),
        });
    }
    (items, end)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListWorkflows {
    project: String,
    state: Option<WorkflowState>,
    before: Option<Key>,
    limit: u32,
    bytes_max: u64,
}

impl ListWorkflows {
    fn scan(&self, tables: &MessageTables, now: WallTime) -> Listed {
        let (mut all, mut end) = (Vec::new(), None);
        for state in STATES
            .into_iter()
            .filter(|state| self.state.is_none_or(|wanted| wanted == *state))
        {
            // One more than a page tells that there is another.
            let (full, mut last) = (all.len() + self.limit as usize + 1, None);
            for (scanned, (id, workflow)) in tables.workflows_in(state, self.before, now).enumerate() {
                if scanned == SCAN_MAX || all.len() == full {
                    end = end.max(last);
                    break;
                }
                last = Some((workflow.created, id));
                let is_listed =
                    workflow.plan.project == self.project && !tables.is_partly_packed(id, workflow);
                all.extend(is_listed.then_some((id, workflow)));
            }
        }
        first_page(all, end, self.limit, self.bytes_max)
    }

    /// The page cannot reach below `end`.
    fn scan_packs(&self, tables: &MessageTables, end: Option<Key>, now: WallTime) -> PackScan {
        let (created, id) = self.before.unwrap_or((WallTime(u64::MAX), WorkflowId(0)));
        let query = PackQuery {
            project: self.project.clone(),
            labels: vec![Label::workflows(self.state)],
            since: end.map_or(WallTime(0), |(created, _)| created),
            before: (created, JobId(id.0)),
        };
        tables.packs_to_list(query, PACKED_MAX.min(self.limit as usize), now)
    }
}

impl AtLeader for ListWorkflows {
    const WRITES: bool = false;
    type Answer = Listed;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Listed, RequestError> {
        let partition = replicas.own_partition(group)?;
        let Self { limit, bytes_max, .. } = self;
        let found = partition.look_linear(move |running| {
            let (tables, now) = (running.machine.messages(), running.now().wall);
            let (items, end) = self.scan(tables, now);
            (items, end, self.scan_packs(tables, end, now))
        });
        let (items, end, scan) = found.await?;
        if scan.is_empty() {
            return Ok((items, end));
        }
        let (packed, packed_end) = Leader::new(replicas, partition)?
            .list_packed_workflows(scan)
            .await?;
        let packed = packed
            .iter()
            .map(|((_, id), workflow)| (WorkflowId(id.0), workflow));
        let all = items.iter().map(|it| (it.id, &it.workflow)).chain(packed);
        let end = end.max(packed_end.map(|(created, id)| (created, WorkflowId(id.0))));
        Ok(first_page(all.collect(), end, limit, bytes_max))
    }
}
