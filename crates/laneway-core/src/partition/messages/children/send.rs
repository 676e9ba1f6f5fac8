//! Sending the children of a running job.

use crate::messages::Rejection;
use crate::messages::jobs::{
    Bond, CHILD_DEPTH_MAX, CHILDREN_MAX, Family, JobId, JobRecord, KEYS_MAX, NewChildren, Parent,
    child_key_hash,
};
use crate::messages::workflows::{WorkflowRefusal, WorkflowReply};
use crate::partition::messages::Engine;
use crate::partition::messages::workflows::commands::{Checked, Placement, refuse, reject};

impl Engine<'_> {
    pub(in crate::partition::messages) fn send_children(
        &mut self,
        new: &NewChildren,
    ) -> Checked<WorkflowReply> {
        let (id, parent) = self.running_parent(new)?;
        let key = child_key_hash(&new.key);
        let places = &self.tables.index.children.places;
        let indexes = (new.at..new.count).take(new.jobs.jobs.len());
        let known = Vec::from_iter(indexes.map(|index| places.get(&(id, (key, index))).copied()));
        if [known.len(), new.options.len(), new.lifetimes.len()] != [new.jobs.jobs.len(); 3] {
            return refuse(WorkflowRefusal::Invalid);
        }
        let added = known.iter().filter(|child| child.is_none()).count();
        if added > 0 {
            self.check_child_limits(id, &parent, new, added)?;
            self.check_job_queues(&parent.project, &new.jobs)?;
            self.check_room_for_jobs(added, 0)?;
        }
        // A record that was made again has lost its count.
        let is_free = |number: &u32| self.tables.stored_job(parent.child_id(id, *number)).is_none();
        let numbers = Vec::from_iter((parent.children_sent()..).filter(is_free).take(added));
        if let Some(last) = numbers.last() {
            self.edit_record(id, |parent| {
                let details = parent.details.as_mut().expect("a parent has details");
                details.spec.family.get_or_insert_default().sent = last + 1;
            });
        }
        let (mut numbers, mut results) = (numbers.into_iter(), Vec::with_capacity(known.len()));
        for (at, known) in (0..).zip(known) {
            let child = known.unwrap_or_else(|| {
                let number = numbers.next().expect("one for each free place");
                self.store_child(id, &parent, new, at, number)
            });
            results.push((child, known.is_some()));
        }
        Ok(WorkflowReply::Added(results))
    }

    fn running_parent(&self, new: &NewChildren) -> Checked<(JobId, JobRecord)> {
        self.check_receipt(new.queue, new.receipt)
            .or_else(|error| refuse(WorkflowRefusal::Receipt(error)))?;
        let id = self.tables.job_id_at(new.queue, new.receipt.position);
        let job = id.and_then(|id| Some((id, self.tables.stored_job(id)?.into_owned())));
        let is_fifo = self.tables.queues[&new.queue].queue.is_fifo();
        let Some((id, record)) = job.filter(|(_, record)| record.details.is_some() && !is_fifo) else {
            return refuse(WorkflowRefusal::NoParent);
        };
        let index = &self.tables.index.children;
        if index.unsettled.contains(&id) {
            return reject(Rejection::KeyPending);
        }
        match index.tallies.get(&(id, child_key_hash(&new.key))) {
            Some(tally) if tally.count != new.count => refuse(WorkflowRefusal::CountChanged(tally.count)),
            Some(_) | None => Ok((id, record)),
        }
    }

    /// A new key needs room for all its children, so that none of them runs in vain.
    fn check_child_limits(
        &self,
        id: JobId,
        parent: &JobRecord,
        new: &NewChildren,
        added: usize,
    ) -> Checked<()> {
        let index = &self.tables.index.children;
        let is_new_key = !index.tallies.contains_key(&(id, child_key_hash(&new.key)));
        let needed = if is_new_key {
            new.count.into()
        } else {
            added as u64
        };
        let held = index.child_counts.get(&id).copied().unwrap_or(0);
        if parent.parent().is_some_and(|it| it.depth >= CHILD_DEPTH_MAX) {
            refuse(WorkflowRefusal::TooDeep)
        } else if held + needed > CHILDREN_MAX.into() || parent.children_sent() > u32::MAX / 2 {
            refuse(WorkflowRefusal::TooManyChildren)
        } else if is_new_key && self.tables.key_count(id) >= KEYS_MAX.into() {
            refuse(WorkflowRefusal::TooManyKeys)
        } else {
            Ok(())
        }
    }

    /// Stores the job at `at` of the command.
    fn store_child(
        &mut self,
        id: JobId,
        parent: &JobRecord,
        new: &NewChildren,
        at: u32,
        number: u32,
    ) -> JobId {
        let (job, lifetime) = (&new.jobs.jobs[at as usize], new.lifetimes[at as usize]);
        let (spec, now) = (parent.spec().expect("a parent has details"), self.now.wall);
        let mut record = self.new_record(job.queue, now, job.seed);
        let due = now.plus_seconds(self.delay_of(job).into());
        let placement = Placement {
            slot: id.slot(),
            tenant: spec.group.as_deref(),
            due,
            is_held: false,
            ttl_ms: lifetime.ttl_ms,
        };
        record.position = Some(self.append_job(job, &record, &placement));
        let workflow = parent
            .member
            .and_then(|it| self.tables.workflows.get(&it.workflow));
        let inherited_keep = workflow.map_or(parent.keep_seconds, |it| it.plan.keep_seconds);
        record.keep_seconds = lifetime.keep_seconds.unwrap_or(inherited_keep);

        let link = Parent {
            id,
            chosen_id: spec.chosen_id,
            key: new.key.clone(),
            index: new.at + at,
            count: new.count,
            number,
            depth: parent.parent().map_or(0, |it| it.depth) + 1,
            bond: Bond::Held,
        };
        let mut details = self.new_details(id.slot(), &new.options[at as usize], due);
        (details.spec.group, details.spec.owner) = (spec.group.clone(), spec.owner);
        details.spec.family = Some(Box::new(Family {
            parent: Some(link),
            ..Family::default()
        }));
        record.details = Some(details);
        let child = parent.child_id(id, number);
        self.insert_record(child, record);
        child
    }
}
