//! Finding, creating, changing, purging and deleting queues.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::messages::{
    AdminAction, AdminCommand, AdminError, AdminReply, Flag, Idempotency, MessageReply, Operation,
    QueueAction, QueueKey, QueueType, Rejection,
};

use super::idempotency::idempotency;
use super::leader::Apply;
use super::{Error, ErrorCode, Messages, NewQueue, Page, PageRequest, Queue, QueuePatch, QueueRef, validate};
use crate::quotas::DEFAULT_PROJECT;
use crate::routing::unexpected;

impl Messages {
    /// Finds a queue, without a round trip if this node knows it. The row may be slightly out of date.
    pub async fn resolve(&self, queue: &QueueRef) -> Result<Arc<Queue>, Error> {
        match self.find(queue) {
            Ok(found) if !self.may_be_deleted(&found) => Ok(found),
            _ => self.queue(queue).await,
        }
    }

    /// Finds a queue, with every change that was acknowledged before the call.
    pub async fn queue(&self, queue: &QueueRef) -> Result<Arc<Queue>, Error> {
        self.router.catalog_up_to_date().await?;
        self.find(queue)
    }

    /// Creates a queue, or returns an existing one with the same settings. The flag tells whether it was
    /// created.
    pub async fn create_queue(&self, new: NewQueue, key: Option<&str>) -> Result<(Arc<Queue>, bool), Error> {
        validate::patch(&new.settings)?;
        self.create_internal_queue(new, key).await
    }

    /// Like [`Self::create_queue`], without the ranges that bind clients' settings. For an adapter's own
    /// queues.
    pub async fn create_internal_queue(
        &self,
        mut new: NewQueue,
        key: Option<&str>,
    ) -> Result<(Arc<Queue>, bool), Error> {
        validate::queue_name(&new.name)?;
        let idempotency = idempotency(key, ("create", &new.project), &new)?;
        let is_set = |flag| new.settings.flag(flag) == Some(true);
        if new.queue_type == QueueType::Standard && (is_set(Flag::Keys) || is_set(Flag::FairGroups)) {
            new.settings.set_flag(Flag::SharedTenantSlots, true);
        }
        self.keep_pause_and_encryption(&mut new).await?;
        match self.administer(idempotency, AdminAction::Create(new)).await? {
            AdminReply::Queue { queue, created } => Ok((queue, created)),
            other => Err(unexpected(&other).into()),
        }
    }

    /// An existing queue keeps these two unless the request names them. So a create that takes over an
    /// implicit dead-letter queue undoes neither, and can be repeated.
    async fn keep_pause_and_encryption(&self, new: &mut NewQueue) -> Result<(), Error> {
        let name = QueueRef {
            project: new.project.clone(),
            key: QueueKey::Name(new.name.clone()),
        };
        let existing = || {
            self.local_queue(&name).filter(|queue| {
                queue.has(Flag::KeepsDeadJobs) || queue.settings.paused || queue.is_encrypted()
            })
        };
        if existing().is_some() {
            self.router.catalog_up_to_date().await?;
        }
        if let Some(queue) = existing() {
            // The pause that a retry has asked for is no setting.
            if queue.settings.retry_pause().is_none() {
                new.settings.paused.get_or_insert(queue.settings.paused);
            }
            if new.settings.flag(Flag::Encrypted).is_none() {
                new.settings.set_flag(Flag::Encrypted, queue.is_encrypted());
            }
        }
        Ok(())
    }

    /// Returns once every partition has the new settings.
    pub async fn update_queue(&self, queue: &QueueRef, patch: QueuePatch) -> Result<Arc<Queue>, Error> {
        validate::patch(&patch)?;
        match self.change(queue, QueueAction::Update(patch)).await? {
            AdminReply::Queue { queue, .. } => Ok(queue),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Deletes a queue and its messages. Without `force`, a queue that others move messages into is
    /// `QueueInUse`. Its implicit dead-letter queue goes with it, if that is empty.
    pub async fn delete_queue(&self, queue: &QueueRef, force: bool) -> Result<(), Error> {
        let queue = self.queue(queue).await?;
        let delete = AdminAction::Change(queue.queue_id(), QueueAction::Delete { force });
        self.administer(None, delete).await?;
        if let Some(target) = queue.settings.dead_letter.as_ref().map(|policy| policy.queue) {
            // The deletion stands if this fails, and the catalog's leader tries again.
            drop(Box::pin(self.delete_orphans(|other| other.id == target)).await);
        }
        Ok(())
    }

    /// Lists the project's queues that pass the filter, by name.
    pub async fn list_queues(
        &self,
        project: &str,
        page: &PageRequest,
        filter: impl Fn(&Queue) -> bool + Send,
    ) -> Result<Page<Arc<Queue>>, Error> {
        const CURSOR_PREFIX: &str = "after.";
        let cursor: Option<String> = validate::page(page)?;
        let after = cursor
            .as_deref()
            .map_or(Some(""), |cursor| cursor.strip_prefix(CURSOR_PREFIX));
        let after = after.ok_or_else(Error::invalid_cursor)?;
        self.router.catalog_up_to_date().await?;
        Ok(self.catalog(|catalog| {
            let queues = catalog
                .queues_after(project, after)
                .filter(|queue| filter(queue))
                .cloned();
            Page::take(queues, page.limit, |last| format!("{CURSOR_PREFIX}{}", last.name))
        }))
    }

    /// Deletes all messages, including those in flight, and returns how many. Dedup ids stay in force.
    pub async fn purge(&self, queue: &QueueRef, key: Option<&str>) -> Result<u64, Error> {
        let queue = self.queue(queue).await?;
        let replay_key = idempotency(key, ("purge", queue.id), &())?.map(|given| given.key);
        let purge = |route| self.apply(route, Apply::new(&queue, replay_key, Operation::Purge));
        let (mut purged, mut errors) = (0, Vec::new());
        for result in self.router.on_each_partition(purge).await {
            match result {
                Ok(MessageReply::Purged(count)) => purged += count,
                Ok(other) => errors.push(Error::of_reply(&other)),
                Err(error) => errors.push(error.into()),
            }
        }
        match Error::worst(errors) {
            None => Ok(purged),
            Some(error) if purged == 0 => Err(error),
            Some(error) => Err(Error::new(
                ErrorCode::OutcomeUnknown,
                format!("only some partitions were purged: {error}"),
            )),
        }
    }

    pub(super) fn find(&self, queue: &QueueRef) -> Result<Arc<Queue>, Error> {
        let found = self.catalog(|catalog| catalog.find(&queue.project, &queue.key).cloned());
        found.ok_or_else(|| self.not_found(queue))
    }

    /// Says what to use if a lane queue has the name.
    fn not_found(&self, queue: &QueueRef) -> Error {
        let mut error = Error::from(AdminError::QueueNotFound);
        if let QueueKey::Name(name) = &queue.key
            && queue.project == DEFAULT_PROJECT
            && self
                .replicas
                .catalog
                .machine()
                .queue(name)
                .is_some_and(|row| row.is_shown())
        {
            error.message += " as a message queue, but a lane queue has this name: use the client's lane queue, or push and pop";
        }
        error
    }

    /// Runs a request on the queue as this node knows it, and again if the name turns out to belong to a
    /// newer queue.
    pub(crate) async fn on_queue<T, F>(
        &self,
        queue: &QueueRef,
        run: impl Fn(Arc<Queue>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut row = self.resolve(queue).await?;
        for _ in 0..2 {
            match Box::pin(run(row)).await {
                Err(error) if error.code == ErrorCode::QueueNotFound => row = self.queue(queue).await?,
                result => return result,
            }
        }
        Err(Rejection::Outdated.into())
    }

    pub(super) async fn change(&self, queue: &QueueRef, action: QueueAction) -> Result<AdminReply, Error> {
        let id = self.queue(queue).await?.queue_id();
        self.administer(None, AdminAction::Change(id, action)).await
    }

    /// Commits a change to the catalog and waits until it holds for all later requests.
    pub(super) fn administer(
        &self,
        idempotency: Option<Idempotency>,
        action: AdminAction,
    ) -> BoxFuture<'_, Result<AdminReply, Error>> {
        Box::pin(async move {
            let _reserved = Box::pin(self.quotas.admit_change(&action)).await?;
            let deleted = match &action {
                AdminAction::Change(id, QueueAction::Delete { .. } | QueueAction::DeleteOrphan) => Some(*id),
                _ => None,
            };
            let command = CatalogCommand::Messages(Box::new(AdminCommand { idempotency, action }));
            let (reply, version) = Box::pin(self.router.propose_to_catalog(command)).await?.answer;
            let CatalogReply::Messages(reply) = reply else {
                return Err(unexpected(&reply).into());
            };
            let reply = reply?;
            self.await_effect(version, deleted).await?;
            Ok(reply)
        })
    }
}

impl Error {
    /// Adds the command that creates `queue`, if this error only says that it is missing.
    #[must_use]
    pub fn advise_creation(mut self, queue: &QueueRef, is_for_jobs: bool) -> Self {
        if let QueueKey::Name(name) = &queue.key
            && self == Self::from(AdminError::QueueNotFound)
            && validate::queue_name(name).is_ok()
        {
            let flag = if is_for_jobs { " --for-jobs" } else { "" };
            self.message += &format!("; create it with: laneway ctl queue create {name}{flag}");
        }
        self
    }
}
