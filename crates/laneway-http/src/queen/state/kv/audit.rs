//! Audit events for locks that are freed by force. Other KV writes are too frequent to record.

use laneway_core::state::{Action, Operation};
use laneway_node::access::{AuditAction, Principal};
use laneway_node::transactions::StateResult;

use super::request::KvOp;
use crate::gateway::Gateway;

/// Records each permit that committed operations have deleted or overwritten.
pub(super) async fn record_freed_locks(gateway: &Gateway, operations: &[KvOp], results: &[StateResult]) {
    let mut freed = Vec::new();
    for (Operation { key, action, .. }, result) in operations.iter().map(|it| &it.operation).zip(results) {
        if key.is_permit() && !action.is_read() && result.verdict.is_applied() {
            let verb = if matches!(action, Action::Delete { .. }) {
                "deleted"
            } else {
                "wrote"
            };
            freed.push((
                key.lock().0.to_owned(),
                format!("{verb} the permit {:?}", key.name()),
            ));
        }
    }
    if freed.is_empty() {
        return;
    }
    let access = gateway.node.access().clone();
    let caller = gateway.caller().cloned().unwrap_or_else(Principal::anonymous);
    // A task of its own, so that a disconnect does not cancel it. An event that cannot be committed is
    // logged.
    let task = tokio::spawn(async move {
        for (lock, detail) in freed {
            drop(
                access
                    .record(&caller, AuditAction::FreeLock, &lock, &detail)
                    .await,
            );
        }
    });
    drop(task.await);
}
