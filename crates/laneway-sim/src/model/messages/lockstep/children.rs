//! What a parent reads of its children.

use std::collections::BTreeSet;

use laneway_core::messages::jobs::JobId;

use super::{Lockstep, same};

impl Lockstep {
    /// It reads in pages of two, so that the cursors are checked too.
    pub(super) fn compare_children(&self, id: JobId) -> Result<(), String> {
        let (tables, model) = (self.machine.messages(), &self.model);
        let (mut ended, mut pending, mut next) = (Vec::new(), BTreeSet::new(), Some((0, 0)));
        while let Some(from) = next {
            let page = tables.child_outcomes(id, from, 2, model.now.wall);
            ended.extend(page.ended);
            pending.extend(page.pending.into_iter().map(|(_, key)| key));
            next = page.next;
        }
        let keys = model.child_keys(id);
        same("keys of children", tables.child_keys(id) as usize, keys.len())?;
        for key in keys {
            let (children, has_ended) = (model.children(id, &key), model.children_have_ended(id, &key));
            same(
                "children have ended",
                tables.children_have_ended(id, &key),
                has_ended,
            )?;
            let read = ended.extract_if(.., |job| job.record.parent().is_some_and(|it| it.key == key));
            let expected = children.iter().map(|it| it.0).filter(|_| has_ended == Some(true));
            same(
                "ended children",
                Vec::from_iter(read.map(|job| job.id)),
                expected.collect(),
            )?;
            let is_pending = has_ended == Some(false) && children.len() == children[0].1.count as usize;
            same("pending children", pending.remove(&key), is_pending)?;
        }
        same("children of unknown keys", (ended.len(), pending.len()), (0, 0))
    }
}
