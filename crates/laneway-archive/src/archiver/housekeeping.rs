//! Applies the retention and reads the restorable times, beside the points so that it never delays one.

use std::sync::Arc;
use std::time::Duration;

use laneway_node::backup::archive::ArchiveState;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Context;
use crate::{Error, Retention};

const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Dropping it stops the task.
#[derive(Debug)]
pub(super) struct Housekeeping {
    wake: watch::Sender<()>,
    error: watch::Receiver<Option<Error>>,
    _task: JoinSet<()>,
}

impl Housekeeping {
    pub(super) fn start(context: &Arc<Context>) -> Self {
        let (wake, mut woken) = watch::channel(());
        let (errors, error) = watch::channel(None);
        let context = Arc::clone(context);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let (settings, cluster) = (&context.settings, context.node.archive().cluster_id());
            let retention = |retain| Retention::new(context.chain.clone(), cluster, retain);
            let mut retention = settings.retain.map(retention);
            let pause = settings.retain.map_or(INTERVAL_MAX, |retain| retain / 10);
            let pause = pause.max(settings.interval).min(INTERVAL_MAX);
            loop {
                errors.send_replace(round(&context, retention.as_mut()).await.err());
                let _ = timeout(pause, woken.changed()).await;
            }
        });
        Self {
            wake,
            error,
            _task: task,
        }
    }

    /// Starts the next round now.
    pub(super) fn wake(&self) {
        self.wake.send_replace(());
    }

    /// Why the last round failed.
    pub(super) fn error(&self) -> Option<String> {
        let error = self.error.borrow();
        error.as_ref().map(|error| format!("retention failed: {error}"))
    }
}

async fn round(context: &Context, retention: Option<&mut Retention>) -> Result<(), Error> {
    let archive = context.node.archive();
    let retained = match retention {
        Some(retention) => retention.run(archive.now()).await,
        None => Ok(()),
    };
    let index = context.chain.index().await?;
    archive.update(|report| {
        report.oldest_point_at = index.oldest().or(report.oldest_point_at);
        // The index also lists points whose base has lost its data, and an alert relies on this time.
        if report.state != ArchiveState::Failing || report.newest_point_at.is_none() {
            report.newest_point_at = report.newest_point_at.max(index.newest());
        }
        report.newest_base_at = report.newest_base_at.max(index.newest_base());
    });
    retained
}
