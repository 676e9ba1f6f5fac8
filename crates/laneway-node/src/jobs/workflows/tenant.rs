//! A workflow's tenant. A workflow lives in one slot, and one partition enforces a tenant's limits, so the
//! workflow must be in its tenant's slot of every queue that takes groups.

use laneway_core::ids::Slot;

use super::create::{StepJob, WorkflowRequest};
use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::placement::tenant_slot;
use crate::messages::{Error, Queue, validate};

impl WorkflowRequest {
    /// Takes the tenant from the workflow or else from one of its jobs, and gives it to all of them.
    pub(super) fn share_tenant(&mut self) -> Result<(), Error> {
        if self.group.is_none() {
            let mut jobs = self.steps.iter().flat_map(|step| &step.jobs);
            self.group = jobs.find_map(|job| job.outgoing.message.group_id.clone());
        }
        validate::group("groupId", self.group.as_deref())?;
        let group = self.group.as_deref();
        self.steps
            .iter_mut()
            .try_for_each(|step| inherit(group, &mut step.jobs))
    }
}

/// Makes the workflow's tenant that of each job. Unlike a group, a message's tenant is valid in any standard
/// queue.
pub(super) fn inherit(group: Option<&str>, jobs: &mut [StepJob]) -> Result<(), Error> {
    share(group, jobs, |found| {
        format!("all jobs of a workflow have its groupId, which is {found}; start a workflow for each tenant")
    })
}

pub(crate) fn inherit_from_parent(group: Option<&str>, jobs: &mut [StepJob]) -> Result<(), Error> {
    share(group, jobs, |found| {
        format!("a child has its parent's groupId, which is {found}")
    })
}

fn share(group: Option<&str>, jobs: &mut [StepJob], explain: fn(String) -> String) -> Result<(), Error> {
    for message in jobs.iter_mut().map(|job| &mut job.outgoing.message) {
        if let Some(own) = message.group_id.take().filter(|own| Some(own.as_str()) != group) {
            validate::group("groupId", Some(&own))?;
            let expected = group.map_or_else(|| "none".to_owned(), |group| format!("{group:?}"));
            return Err(Error::invalid(explain(format!("{expected} and not {own:?}"))));
        }
        message.tenant = group.map(Into::into);
    }
    Ok(())
}

pub(super) fn check_slot(queue: &Queue, job: &StepJob, slot: Slot) -> Result<(), Error> {
    match &job.outgoing.message.tenant {
        Some(tenant) if queue.takes_groups() && tenant_slot(queue, tenant) != slot => {
            Err(Error::invalid(format!(
                "the tenant's limits in {:?} would not be exact, because these jobs' queues keep their tenants apart; create each of them anew with fairGroups or limits.perKey, instead of adding the setting later",
                queue.name
            )))
        }
        _ => Ok(()),
    }
}

impl Jobs {
    /// `None` if the workflow has no tenant.
    pub(super) async fn tenants_slot(&self, new: &WorkflowRequest) -> Result<Option<Slot>, RequestError> {
        let Some(group) = &new.group else { return Ok(None) };
        // A retry must choose the same slot, also through a node whose catalog lags.
        self.router.catalog_up_to_date().await?;
        for job in new.steps.iter().flat_map(|step| &step.jobs) {
            let queue = self.messages.resolve(&job.queue).await.map_err(failed)?;
            if queue.takes_groups() {
                return Ok(Some(tenant_slot(&queue, group)));
            }
        }
        Err(failed(Error::invalid(
            "a workflow's groupId needs a job in a standard queue with fairGroups or limits.perKey",
        )))
    }
}
