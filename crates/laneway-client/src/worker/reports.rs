//! The results, progress and logs of a run's jobs, on their way to the broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::{BoxFuture, Shared};
use laneway_wire::queues::DeliveryLog;
use serde_json::value::RawValue;
use tokio::sync::Notify;

use super::confirm::Confirmation;
use super::log::Log;
use super::store::Store;

#[derive(Debug, Default)]
pub(super) struct Reports {
    values: Mutex<Values>,
    pub(super) has_progress: Notify,
}

/// Messages are named by their position in the run.
#[derive(Debug, Default)]
pub(super) struct Values {
    pub(super) results: BTreeMap<usize, Box<RawValue>>,
    pub(super) charges: BTreeMap<usize, u32>,
    pub(super) logs: BTreeMap<usize, Log>,
    /// The latest progress of the running job.
    pub(super) progress: Option<(usize, Arc<RawValue>)>,
    pub(super) is_progress_sent: bool,
    /// The latest request with progress, which may outlive its handler. It holds the lease.
    pub(super) progress_request: Option<Shared<BoxFuture<'static, ()>>>,
    /// The last job that was warned of a dropped progress.
    pub(super) dropped_progress: Option<usize>,
    /// The job whose handler was dropped after it had started.
    pub(super) interrupted: Option<usize>,
    /// That of the latest job that has used memos or output.
    pub(super) store: Option<Arc<Store>>,
    pub(super) confirmation: Option<Confirmation>,
}

impl Reports {
    pub(super) fn values(&self) -> MutexGuard<'_, Values> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn unsent_progress(&self) -> Option<(usize, Arc<RawValue>)> {
        let values = self.values();
        values.progress.clone().filter(|_| !values.is_progress_sent)
    }

    pub(super) fn log(&self, index: usize) -> Option<DeliveryLog> {
        self.values().logs.get_mut(&index).map(Log::take)
    }

    pub(super) fn has_new_lines(&self, index: usize) -> bool {
        self.values()
            .logs
            .get(&index)
            .is_some_and(|log| log.has_new_lines)
    }

    /// The handler may have reported newer progress meanwhile.
    pub(super) fn mark_sent(&self, sent: &Arc<RawValue>) {
        let mut values = self.values();
        let is_latest = matches!(&values.progress, Some((_, latest)) if Arc::ptr_eq(latest, sent));
        values.is_progress_sent |= is_latest;
    }
}
