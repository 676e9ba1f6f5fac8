//! The task that ships a serving cluster's log. It runs on every node: the catalog's leader archives, and the others copy its report.
//!
//! The archive is the only record of progress, so a new leader continues from what it finds there.

mod base;
mod housekeeping;
mod leader;
mod point;
mod series;

use std::sync::Arc;
use std::time::Duration;

use laneway_node::background::Task;
use laneway_node::internal::archive::{ArchiveState, Fence, Shipped};
use laneway_node::{Node, RequestError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::leader::Leader;
use crate::{ArchiveSettings, Chain, Error, Head};

/// How long a starting node waits for the archive to say whether a standby was promoted.
const START_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a node that does not archive copies the report.
const COPY_INTERVAL: Duration = Duration::from_millis(250);

/// A node's archiver. Dropping it stops it, which leaves what a crash would.
#[derive(Debug)]
pub struct Archiver {
    _task: JoinSet<()>,
}

#[derive(Debug)]
struct Context {
    node: Node,
    chain: Chain,
    settings: ArchiveSettings,
    /// Whether the cluster requires credentials, which its bases record.
    is_authenticated: bool,
}

/// Why a step did not finish.
#[derive(Clone, Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error(transparent)]
    Cluster(#[from] RequestError),
    #[error("no moment in all logs was found, which needs commits well under 250 ms: {0}")]
    Cut(RequestError),
    #[error("{0}")]
    Base(String),
}

impl Archiver {
    /// Returns once the node may serve: it is fenced if the archive shows a promotion, and serves if the archive is unreachable.
    pub async fn start(node: Node, chain: Chain, settings: &ArchiveSettings, is_authenticated: bool) -> Self {
        let context = Arc::new(Context {
            node,
            chain,
            settings: settings.clone(),
            is_authenticated,
        });
        if let Err(error) = context.check_for_promotion().await {
            tracing::warn!(%error, "cannot read the archive, so this node starts without knowing whether a standby was promoted");
        }
        let runner = context.node.background().clone();
        let mut task = JoinSet::new();
        task.spawn(runner.supervise(Task::Archive, move || run(Arc::clone(&context))));
        Self { _task: task }
    }
}

async fn run(context: Arc<Context>) {
    let archive = context.node.archive();
    context.wait_for_feature_level().await;
    let mut checked = Instant::now();
    loop {
        if archive.leads() {
            Leader::new(Arc::clone(&context)).run().await;
        } else if archive.copy_report().await {
            checked = Instant::now();
        } else if checked.elapsed() >= context.settings.interval {
            // Partitions serve without the catalog, so they must learn of a promotion without it.
            let result = context.check_for_promotion().await;
            context.node.background().record(Task::Archive, result);
            checked = Instant::now();
        }
        sleep(COPY_INTERVAL).await;
    }
}

impl Context {
    /// Holds no log meanwhile, because an upgrade may stay unfinalized for days.
    async fn wait_for_feature_level(&self) {
        let archive = self.node.archive();
        if archive.has_feature_level() {
            return;
        }
        let level = "feature level 4: upgrade every node, then run laneway ctl cluster finalize";
        archive
            .update(|report| (report.waiting_for, report.shipped) = (Some(level.to_owned()), Shipped::Never));
        while !archive.has_feature_level() {
            sleep(COPY_INTERVAL).await;
        }
        archive.update(|report| (report.waiting_for, report.shipped) = (None, Shipped::Unknown));
    }

    async fn check_for_promotion(&self) -> Result<(), Error> {
        let archive = self.node.archive();
        if archive.cluster_id() == 0 || archive.fence() == Some(Fence::Superseded) {
            return Ok(());
        }
        let check = async { self.fence_if_promoted(&self.chain.head().await?).await };
        let checked = timeout(START_CHECK_TIMEOUT, check).await;
        checked
            .unwrap_or_else(|_| Err(Error::Store("the store did not respond in time".to_owned())))
            .map(drop)
    }

    /// Returns whether a promotion has ended this cluster.
    async fn fence_if_promoted(&self, head: &Head) -> Result<bool, Error> {
        let archive = self.node.archive();
        let cluster = archive.cluster_id();
        if head.owner().is_none_or(|owner| owner == cluster)
            || self.chain.promotion_ending(head, cluster).await?.is_none()
        {
            return Ok(false);
        }
        tracing::error!("a standby was promoted in place of this cluster, which serves no clients any more");
        archive.supersede_locally();
        self.stop_shipping(ArchiveState::Superseded, None);
        Ok(true)
    }

    /// Reports a state in which nothing is written to the archive, and so no log is held.
    fn stop_shipping(&self, state: ArchiveState, error: Option<String>) {
        self.node.archive().update(|report| {
            (report.state, report.last_error) = (state, error);
            (report.waiting_for, report.shipped) = (None, Shipped::Never);
        });
    }
}
