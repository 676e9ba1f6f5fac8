//! Operations that last only as long as a client's request: backups, and adding a node to a cluster without a
//! layout.
//!
//! They live in one node's memory, and clients retry them at any node. So a cancellation goes to every node,
//! and each rejects that operation for a while.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Cluster;
use super::operation::{Operation, OperationId};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::{AtNode, Connection};

/// Longer than `laneway ctl` pauses between two attempts.
const REJECT_FOR: Duration = Duration::from_secs(15);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Requests(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    backups: Vec<Weak<RunningBackup>>,
    cancelled: Vec<(OperationId, Instant)>,
}

/// A backup is listed until this is dropped.
#[derive(Debug)]
pub(crate) struct RunningBackup {
    id: OperationId,
    waiting_for: Mutex<String>,
    cancel: Notify,
}

/// Asks a node for its running backups, after it has cancelled this operation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListBackups {
    pub(crate) cancel: Option<OperationId>,
}

impl RunningBackup {
    pub(crate) fn waits_for(&self, what: impl Into<String>) {
        *self.waiting_for.lock() = what.into();
    }

    /// Runs one step of the backup, unless it is cancelled first.
    pub(crate) async fn run<T>(
        &self,
        step: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        tokio::select! {
            biased;
            () = self.cancel.notified() => Err(cancelled(self.id)),
            result = step => result,
        }
    }
}

impl Requests {
    /// Fails if the operation was cancelled a moment ago.
    pub(super) fn check(&self, id: OperationId) -> Result<(), RequestError> {
        self.0.lock().check(id)
    }

    pub(crate) fn start_backup(&self, number: u32) -> Result<Arc<RunningBackup>, RequestError> {
        let (id, mut state) = (OperationId::Backup(number), self.0.lock());
        state.check(id)?;
        let backup = Arc::new(RunningBackup {
            id,
            waiting_for: Mutex::new("the catalog's leader".to_owned()),
            cancel: Notify::new(),
        });
        state.backups.retain(|backup| backup.strong_count() > 0);
        state.backups.push(Arc::downgrade(&backup));
        Ok(backup)
    }
}

impl State {
    fn check(&mut self, id: OperationId) -> Result<(), RequestError> {
        self.cancelled.retain(|(_, at)| at.elapsed() < REJECT_FOR);
        if self.cancelled.iter().any(|(other, _)| *other == id) {
            return Err(cancelled(id));
        }
        Ok(())
    }
}

impl Cluster {
    /// Sends the request to this node and to every peer that responds.
    pub(crate) async fn list_backups(&self, request: ListBackups) -> Vec<Operation> {
        let mut backups = self.own_backups(request);
        let peers = self.router.answering_peers();
        let responses = self.router.ask_nodes(peers, CALL_TIMEOUT, &request).await;
        backups.extend(responses.received().flatten());
        backups
    }

    fn own_backups(&self, ListBackups { cancel }: ListBackups) -> Vec<Operation> {
        let node = self.router.local.identity().node;
        let mut state = self.requests.0.lock();
        if let Some(id) = cancel.filter(|id| state.check(*id).is_ok()) {
            state.cancelled.push((id, Instant::now()));
        }
        let describe = |backup: Arc<RunningBackup>| {
            if cancel == Some(backup.id) {
                backup.cancel.notify_one();
            }
            Operation {
                id: backup.id,
                node: Some(node),
                waiting_for: backup.waiting_for.lock().clone(),
                on_cancel: Some("the download fails".to_owned()),
            }
        };
        state
            .backups
            .iter()
            .filter_map(Weak::upgrade)
            .map(describe)
            .collect()
    }
}

fn cancelled(id: OperationId) -> RequestError {
    let message = format!(
        "{id} was cancelled, and can start again {} s after that",
        REJECT_FOR.as_secs()
    );
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

impl AtNode for ListBackups {
    const CONNECTION: Connection = Connection::Control;
    type Host = Cluster;
    type Answer = Vec<Operation>;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<Self::Answer, String> {
        Ok(cluster.own_backups(self))
    }
}
