//! Uploads a base in a task of its own, so that points go on meanwhile.

use std::future::poll_fn;
use std::sync::Arc;

use laneway_node::backup::Moment;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Context, Failure, series};
use crate::{Data, DataWriter, Head};

/// Dropping it cancels the upload. Retention deletes what it leaves.
#[derive(Debug)]
pub(super) struct BaseUpload {
    progress: watch::Receiver<Progress>,
    /// The series that the base belongs to, which is chosen once its moment is known.
    pub(super) series: Option<u64>,
    /// The revision of the operator's request that preceded it.
    pub(super) request: Option<u64>,
    _task: JoinSet<()>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// With the note of the base's series.
    pub(super) moment: Option<(Moment, String)>,
    pub(super) outcome: Option<Result<Data, Failure>>,
}

impl BaseUpload {
    pub(super) fn start(context: &Arc<Context>, head: &Head, request: Option<u64>) -> Self {
        let (context, (sender, progress)) = (Arc::clone(context), watch::channel(Progress::default()));
        let archive = context.node.archive();
        let writer = context
            .chain
            .base_writer(head, archive.cluster_id(), archive.now());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let outcome = upload(&context, writer, &sender).await;
            sender.send_modify(|progress| progress.outcome = Some(outcome));
        });
        Self {
            progress,
            series: None,
            request,
            _task: task,
        }
    }

    pub(super) fn progress(&mut self) -> Progress {
        let has_ended = self.progress.has_changed().is_err();
        let mut progress = self.progress.borrow_and_update().clone();
        if has_ended && progress.outcome.is_none() {
            progress.outcome = Some(Err(Failure::Base("its task panicked".to_owned())));
        }
        progress
    }

    /// Resolves when there is progress that [`Self::progress`] has not returned yet.
    pub(super) async fn advanced(&mut self) {
        if self.progress.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn upload(
    context: &Context,
    mut writer: DataWriter,
    progress: &watch::Sender<Progress>,
) -> Result<Data, Failure> {
    let archive = context.node.archive();
    let recoveries = archive.recoveries();
    let (mut backup, moment) = archive.base(context.is_authenticated).await?;
    let check_recoveries = || {
        let interrupted = || Failure::Base("a quorum recovery interrupted it".to_owned());
        (archive.recoveries() == recoveries)
            .then_some(())
            .ok_or_else(interrupted)
    };
    check_recoveries()?;
    progress.send_modify(|progress| progress.moment = Some((moment, series::note(recoveries))));
    while let Some(chunk) = poll_fn(|context| backup.poll_chunk(context)).await {
        writer.write(&chunk?).await?;
    }
    check_recoveries()?;
    Ok(writer.finish().await?)
}
