//! Chooses the ended workflows to pack. They are spread over all slots, so they always go together, like the
//! records of quiet slots.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Draft, ENTRY_BYTES, MARGIN_SECONDS, PLANNED_BYTES_MAX, Plans, entry_bytes, merge_key, minus_seconds,
};
use crate::ids::Offset;
use crate::memory::content_bytes;
use crate::messages::jobs::{PACK_BYTES_MAX, PACK_ENTRIES_MAX, PackPolicy, PackSource};
use crate::messages::workflows::{Workflow, WorkflowPart};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

impl MessageTables {
    /// It has a budget of its own, so that other jobs cannot keep workflows in memory.
    pub(super) fn plan_workflows(&self, now: WallTime, policy: PackPolicy, plans: &mut Plans) {
        let aged = minus_seconds(now, policy.age_seconds);
        let mut due = self
            .packable_workflows()
            .take_while(|(ended, ..)| *ended <= aged)
            .filter(|(_, _, workflow, _)| now.plus_seconds(MARGIN_SECONDS) < workflow.deadline())
            .peekable();
        let is_overdue = |ended: WallTime| ended.plus_seconds(policy.patience_seconds) <= now;
        if !due.peek().is_some_and(|(ended, ..)| is_overdue(*ended)) {
            return;
        }
        // The plans for other jobs may have taken the small packs of these.
        let planned = plans.all.iter().map(|(plan, _)| plan);
        let busy: BTreeSet<_> = planned
            .map(|it| merge_key(it.slot, it.keep_seconds, &it.project))
            .collect();
        let parts = due.flat_map(|(ended, id, workflow, skipped)| {
            let jobs = 0;
            self.parts(
                workflow,
                WorkflowPart {
                    id,
                    ended,
                    skipped,
                    jobs,
                },
            )
        });
        let (mut drafts, mut total) = (BTreeMap::new(), 0);
        for (workflow, part, bytes) in parts {
            let (slot, project, keep) = (part.id.slot(), &workflow.plan.project, workflow.plan.keep_seconds);
            let new = || Draft::new(slot, project, keep);
            let draft = drafts.entry((slot, keep, project)).or_insert_with(new);
            let (source, entries) = (PackSource::Workflow(part), part.jobs as usize + 1);
            if !draft.try_add(source, entries, bytes) {
                plans.push(std::mem::replace(draft, new()));
                draft.try_add(source, entries, bytes);
            }
            total += bytes;
            if total >= PLANNED_BYTES_MAX {
                break;
            }
        }
        for ((slot, keep, project), mut draft) in drafts {
            if !busy.contains(&merge_key(slot, keep, project)) {
                self.add_small_packs(&mut draft, Offset(u64::MAX));
            }
            plans.push(draft);
        }
    }

    /// Divides the jobs from `first` on into parts with their sizes. Each but the last fills a pack, so no
    /// pack gets two.
    fn parts<'a>(
        &'a self,
        workflow: &'a Workflow,
        first: WorkflowPart,
    ) -> impl Iterator<Item = (&'a Workflow, WorkflowPart, u64)> {
        let members = self.members_in_memory(first.id);
        let mut sizes = members.map(|job| entry_bytes(self, job)).peekable();
        let mut next = Some(first);
        std::iter::from_fn(move || {
            let mut part = next?;
            let mut bytes = if part.skipped == 0 {
                ENTRY_BYTES + content_bytes(workflow)
            } else {
                0
            };
            while let Some(size) = sizes.next_if(|size| {
                part.jobs == 0 || part.jobs as usize + 1 < PACK_ENTRIES_MAX && bytes + size <= PACK_BYTES_MAX
            }) {
                part.jobs += 1;
                bytes += size;
            }
            let skipped = part.skipped + part.jobs;
            next = sizes.peek().map(|_| WorkflowPart { skipped, ..first });
            Some((workflow, part, bytes))
        })
    }
}
