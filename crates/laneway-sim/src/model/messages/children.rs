//! The children of jobs. There are no indexes or rounds: after each command, the rules are applied to all
//! jobs until none applies.

use std::collections::BTreeSet;

use laneway_core::messages::jobs::{
    Bond, CHILD_DEPTH_MAX, Family, JobEnd, JobId, JobSpec, NewChildren, Parent, WaitKind,
};
use laneway_core::messages::workflows::{WorkflowRefusal, WorkflowReply};
use laneway_core::messages::{MessageReply, ReceiptError};

use super::MessageModel;
use super::records::Record;
use super::waits::name;
use super::workflows::refused;

impl Record {
    pub(super) fn family(&self) -> Option<&Family> {
        self.spec.as_ref()?.family.as_deref()
    }

    /// Its parent, unless that has released it.
    pub(super) fn holder(&self) -> Option<&Parent> {
        let parent = self.family()?.parent.as_ref();
        parent.filter(|parent| parent.bond != Bond::Released)
    }

    pub(super) fn set_bond(&mut self, bond: Bond) {
        let family = self.spec.as_mut().and_then(|spec| spec.family.as_mut());
        let parent = family.and_then(|family| family.parent.as_mut());
        if let Some(parent) = parent.filter(|parent| parent.bond != Bond::Released) {
            parent.bond = bond;
        }
    }

    pub(super) fn forget_children(&mut self) {
        if let Some(family) = self.spec.as_mut().and_then(|spec| spec.family.as_mut()) {
            family.forgotten = family.sent;
        }
    }

    /// A replacement has no children, and goes on numbering them.
    pub(super) fn replace(&mut self, old: Option<&Self>) {
        let old = old.filter(|old| old.row.sent == self.row.sent && !old.is_packed);
        let sent = old.and_then(Self::family).map_or(0, |family| family.sent);
        if let Some(spec) = self.spec.as_mut().filter(|_| sent > 0) {
            spec.family.get_or_insert_default().sent = sent;
            self.forget_children();
        }
    }
}

impl MessageModel {
    /// The children that a job holds under a key, by index.
    pub(super) fn children(&self, id: JobId, key: &str) -> Vec<(JobId, Parent)> {
        let all = self.records.iter();
        let all = all.filter_map(|(child, it)| Some((*child, it.holder()?.clone())));
        let mut found = Vec::from_iter(all.filter(|(_, it)| (it.id, &*it.key) == (id, key)));
        found.sort_by_key(|(_, it)| it.index);
        found
    }

    pub(super) fn child_keys(&self, id: JobId) -> BTreeSet<Box<str>> {
        let links = self.records.values().filter_map(Record::holder);
        links.filter(|it| it.id == id).map(|it| it.key.clone()).collect()
    }

    pub(super) fn children_have_ended(&self, id: JobId, key: &str) -> Option<bool> {
        let children = self.children(id, key);
        let ended = children.iter().filter(|it| self.records[&it.0].row.end.is_some());
        Some(ended.count() == children.first()?.1.count as usize)
    }

    pub(super) fn send_children(&mut self, new: &NewChildren) -> Result<WorkflowReply, MessageReply> {
        let stale = |error| refused(WorkflowRefusal::Receipt(error));
        let queue = self
            .queues
            .get(&new.queue)
            .ok_or_else(|| stale(ReceiptError::Gone))?;
        self.check_receipt(queue, new.receipt).map_err(stale)?;
        let id = self.open_job(new.receipt.position);
        let id = id.filter(|id| self.records[id].spec.is_some() && !queue.is_fifo());
        let id = id.ok_or_else(|| refused(WorkflowRefusal::NoParent))?;
        let (sent, parent) = (self.children(id, &new.key), &self.records[&id]);
        if let Some((_, other)) = sent.first().filter(|it| it.1.count != new.count) {
            return Err(refused(WorkflowRefusal::CountChanged(other.count)));
        }
        let indexes = (new.at..).take(new.jobs.jobs.len());
        if indexes.clone().any(|index| index >= new.count) {
            return Err(refused(WorkflowRefusal::Invalid));
        }
        let twins = indexes.map(|index| sent.iter().find(|it| it.1.index == index).map(|it| it.0));
        let twins = Vec::from_iter(twins);
        let depth = parent
            .family()
            .and_then(|it| it.parent.as_ref())
            .map_or(1, |it| it.depth + 1);
        if twins.contains(&None) {
            if depth > CHILD_DEPTH_MAX {
                return Err(refused(WorkflowRefusal::TooDeep));
            }
            if sent.is_empty() && !self.has_room_for_keys(id, 1) {
                return Err(refused(WorkflowRefusal::TooManyKeys));
            }
            self.check_job_queues(&parent.row.project, &new.jobs)?;
        }
        let results = (0..).zip(twins).map(|(at, twin)| {
            let child = twin.unwrap_or_else(|| self.add_child(id, new, at, depth));
            (child, twin.is_some())
        });
        Ok(WorkflowReply::Added(results.collect()))
    }

    fn add_child(&mut self, id: JobId, new: &NewChildren, at: u32, depth: u8) -> JobId {
        let (job, lifetime) = (&new.jobs.jobs[at as usize], new.lifetimes[at as usize]);
        let (parent, now) = (self.records[&id].clone(), self.now.wall);
        let is_free = |it: &u32| {
            let taken = self.records.get(&parent.row.child_id(id, *it));
            taken.is_none_or(|record| record.is_packed)
        };
        let mut numbers = parent.family().map_or(0, |family| family.sent)..;
        let number = numbers.find(is_free).expect("numbers do not run out");
        let own = self.record_mut(id).spec.as_mut().expect("the caller checked");
        own.family.get_or_insert_default().sent = number + 1;
        let (own, queue) = (own.clone(), self.queues[&job.queue].clone());

        let due = now.plus_seconds(job.delay_seconds.unwrap_or(queue.settings.delay_seconds).into());
        let position = self.send_job(id.slot(), own.group.as_deref(), job, Some(due), lifetime.ttl_ms);
        let mut record = Record::new(&queue, position, now, job.seed);
        let workflow = parent.row.member.map(|it| &self.workflows[&it.workflow].plan);
        let keep_seconds = workflow.map_or(parent.row.keep_seconds, |plan| plan.keep_seconds);
        record.row.keep_seconds = lifetime.keep_seconds.unwrap_or(keep_seconds);
        let family = Family {
            parent: Some(Parent {
                id,
                chosen_id: own.chosen_id,
                key: new.key.clone(),
                index: new.at + at,
                count: new.count,
                number,
                depth,
                bond: Bond::Held,
            }),
            ..Family::default()
        };
        record.spec = Some(JobSpec {
            group: own.group,
            owner: own.owner,
            family: Some(Box::new(family)),
            ..new.options[at as usize].spec.clone()
        });
        let child = parent.row.child_id(id, number);
        self.records.insert(child, record);
        child
    }

    /// Follows every command.
    pub(super) fn follow_parents(&mut self) {
        while let Some(id) = self.records.keys().copied().find(|id| self.is_orphan(*id)) {
            let record = self.record_mut(id);
            record.set_bond(Bond::Released);
            if let Some(position) = record.row.position.filter(|_| record.row.end.is_none()) {
                match self.index_of(position) {
                    Some(at) => drop(self.take(at, JobEnd::Cancelled)),
                    None => assert!(self.sweep(id), "job {id} is open and has no message"),
                }
            }
            if self.job(id).is_none() {
                self.records.remove(&id);
            }
        }
        for child in self.ended.clone() {
            let holder = self.records.get(&JobId(child)).and_then(Record::holder);
            if let Some(Parent { id, key, .. }) = holder.cloned()
                && self.children_have_ended(id, &key) == Some(true)
                && self.records[&id]
                    .waits
                    .contains_key(&name(WaitKind::Children, &key))
            {
                self.wake_parent(id);
            }
        }
    }

    /// A parent keeps all its children while it is open, and as a dead letter those that have ended once.
    fn is_orphan(&self, id: JobId) -> bool {
        let child = &self.records[&id];
        let Some(link) = child.holder() else { return false };
        let parent = self.records.get(&link.id).filter(|parent| {
            let counts = |family: &Family| (family.forgotten..family.sent).contains(&link.number);
            parent.row.position.is_some() && parent.family().is_some_and(counts)
        });
        let has_never_ended = child.row.end.is_none() && link.bond == Bond::Held;
        parent.is_none_or(|parent| parent.row.end.is_some() && has_never_ended)
    }

    fn wake_parent(&mut self, id: JobId) {
        let (parent, now) = (&self.records[&id], self.now.wall);
        let position = parent.row.position.filter(|_| parent.sleep.receives.is_some());
        if let Some(at) = position.and_then(|position| self.index_of(position))
            && self.messages[at].release_time() > Some(now)
        {
            self.messages[at].set_due(now);
        }
    }
}
