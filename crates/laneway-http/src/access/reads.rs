//! Audit events for receives, fetches and results. They are frequent, so only the first from a queue in each
//! window is recorded.
//!
//! Without authentication there is no caller to name, and nothing is recorded.

use futures_util::future::join_all;
use laneway_core::messages::jobs::JobRef;
use laneway_node::access::AuditAction;

use crate::error::ApiError;
use crate::gateway::Gateway;

/// Records a receive in the background, so that consuming never depends on a write to the catalog.
///
/// `source` tells the caller's queues apart. `describe` gives the event's target and detail, and runs only if
/// needed.
pub(crate) fn record_receive<F>(gateway: &Gateway, source: &str, describe: impl FnOnce() -> F)
where
    F: Future<Output = (String, String)> + Send + 'static,
{
    record_in_background(gateway, AuditAction::Receive, source, describe);
}

/// Records that a job's result or progress was read. Applications do that as often as they receive.
pub(crate) fn record_job_read(gateway: &Gateway, queue: &str, job: JobRef) {
    record_in_background(gateway, AuditAction::Peek, queue, || {
        std::future::ready((
            queue.to_owned(),
            format!("arguments, result or progress of job {job}"),
        ))
    });
}

/// Records that jobs were matched by their arguments. An empty `queue` stands for all of the caller's.
pub(crate) fn record_job_search(gateway: &Gateway, queue: &str) {
    record_in_background(gateway, AuditAction::Peek, queue, || {
        std::future::ready((queue.to_owned(), "search in the arguments of jobs".to_owned()))
    });
}

fn record_in_background<F>(gateway: &Gateway, action: AuditAction, source: &str, describe: impl FnOnce() -> F)
where
    F: Future<Output = (String, String)> + Send + 'static,
{
    let access = gateway.node.access();
    let Some(caller) = gateway
        .caller()
        .filter(|caller| access.is_first_read(caller, action, source))
    else {
        return;
    };
    let (access, caller, described) = (access.clone(), caller.clone(), describe());
    tokio::spawn(async move {
        let (target, detail) = described.await;
        // An event that cannot be committed is logged.
        drop(access.record(&caller, action, &target, &detail).await);
    });
}

/// Records a fetch from these queues. If that fails, the messages must be withheld, like those of a peek.
pub(crate) async fn record_fetch(gateway: &Gateway, queues: &[&str]) -> Result<(), ApiError> {
    let (access, action) = (gateway.node.access(), AuditAction::Fetch);
    let Some(caller) = gateway.caller() else {
        return Ok(());
    };
    let mut tasks = Vec::new();
    for &queue in queues
        .iter()
        .filter(|queue| access.is_first_read(caller, action, queue))
    {
        let (access, caller, queue) = (access.clone(), caller.clone(), queue.to_owned());
        // A task of its own, so that disconnecting does not evade the record.
        tasks.push(tokio::spawn(async move {
            let recorded = access
                .record(&caller, action, &queue, "200 POST /api/v1/fetch")
                .await;
            recorded.inspect_err(|_| access.forget_read(&caller, action, &queue))
        }));
    }
    for recorded in join_all(tasks).await {
        recorded.map_err(|_| ApiError::internal("recording the audit event failed"))??;
    }
    Ok(())
}
