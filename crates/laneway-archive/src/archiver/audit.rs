//! Notices that an object which a restore needs was deleted or damaged, as by a lifecycle rule. It runs
//! beside the points.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Context;
use crate::{Error, Head};

/// Intervals between two passes. Each pass reads more new records than are written meanwhile.
const PAUSE_INTERVALS: u32 = 5;

/// Dropping it stops the task.
#[derive(Debug)]
pub(super) struct Audit {
    /// The number of a base's record, and why the newest point cannot be restored from that base.
    fault: watch::Receiver<Option<(u64, Error)>>,
    _task: JoinSet<()>,
}

impl Audit {
    pub(super) fn start(context: &Arc<Context>) -> Self {
        let (context, (faults, fault)) = (Arc::clone(context), watch::channel(None));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let (mut head, mut cursor) = (Head::default(), 0);
            loop {
                if let Some((base, error)) = pass(&context, &mut head, &mut cursor).await {
                    tracing::error!(%error, "the newest point cannot be restored, so the archive needs a new base");
                    faults.send_replace(Some((base, error)));
                }
                sleep(context.settings.interval * PAUSE_INTERVALS).await;
            }
        });
        Self { fault, _task: task }
    }

    /// Why the newest base of `head` is of no use, if that is known.
    pub(super) fn fault(&self, head: &Head) -> Option<Error> {
        let (base, error) = self.fault.borrow().clone()?;
        (head.base()?.0.number == base).then_some(error)
    }
}

/// Ignores an unreachable store, which the leader's own rounds report.
async fn pass(context: &Context, head: &mut Head, cursor: &mut u64) -> Option<(u64, Error)> {
    context.chain.refresh(head).await.ok()?;
    let cluster = context.node.archive().cluster_id();
    let (base, _) = head.base().filter(|(record, _)| record.cluster == cluster)?;
    match context.chain.audit(head, cursor).await {
        Err(error @ (Error::Missing { .. } | Error::Damaged { .. })) => Some((base.number, error)),
        _ => None,
    }
}
