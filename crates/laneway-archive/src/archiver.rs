//! The task that ships a serving cluster's log. It runs on every node: the catalog's leader archives, the
//! others copy its report, and all watch for a promotion.
//!
//! The archive is the only record of progress, so a new leader continues from what it finds there.

mod audit;
mod base;
mod housekeeping;
mod leader;
mod monitor;
mod point;
mod series;

use std::sync::Arc;
use std::time::Duration;

use laneway_node::background::Task;
use laneway_node::backup::archive::{ARCHIVE_MISSING, ArchiveState, Fence, Shipped};
use laneway_node::{Node, RequestError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::leader::Leader;
use crate::{ArchiveSettings, Chain, Error, Head};

/// A check for a promotion that takes longer counts as failed. A starting node waits this long for it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// After this many failed uses of the store in a row, the leader makes way for a node that can use it. The
/// others give up after one, so that an outage of the whole store moves no leadership.
const LEADER_FAILURES_MAX: u32 = 3;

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
    /// Returns once the node may serve: it is fenced if the archive shows a promotion, and serves if the
    /// archive is unreachable.
    pub async fn start(node: Node, chain: Chain, settings: &ArchiveSettings, is_authenticated: bool) -> Self {
        node.archive().set_interval(settings.interval);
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
    let lead_or_copy = async {
        loop {
            if archive.leads() {
                Box::pin(Leader::new(Arc::clone(&context)).run()).await;
            } else {
                archive.copy_report().await;
            }
            sleep(COPY_INTERVAL).await;
        }
    };
    futures_util::future::join(monitor::run(&context), lead_or_copy).await;
}

impl Context {
    async fn check_for_promotion(&self) -> Result<(), Error> {
        let archive = self.node.archive();
        if archive.cluster_id() == 0 || archive.fence() == Some(Fence::Superseded) {
            return Ok(());
        }
        let check = async { self.fence_if_promoted(&self.chain.head().await?).await };
        let checked = timeout(CHECK_TIMEOUT, check).await;
        checked.unwrap_or_else(|_| Err(Error::Store("the store did not respond in time".to_owned())))
    }

    async fn fence_if_promoted(&self, head: &Head) -> Result<(), Error> {
        let archive = self.node.archive();
        let cluster = archive.cluster_id();
        if head.owner().is_none_or(|owner| owner == cluster)
            || self.chain.promotion_ending(head, cluster).await?.is_none()
        {
            return Ok(());
        }
        tracing::error!("a standby was promoted in place of this cluster, which serves no clients any more");
        archive.supersede().await;
        self.stop_shipping(ArchiveState::Superseded, None);
        Ok(())
    }

    /// A directory that is not mounted looks empty. A new archive there would fill the node's own disk, and
    /// hide a promotion.
    fn check_not_missing(&self, head: &Head) -> Result<(), Error> {
        let url = &self.settings.url;
        if head.number() == 0 && self.node.archive().has_archived_at(url) {
            return Err(Error::Store(format!(
                "{ARCHIVE_MISSING} from {url}: mount it, or run `laneway ctl archive base --start-over` if it is gone for good"
            )));
        }
        Ok(())
    }

    /// Notes in the catalog that the directory holds this cluster's archive. A bucket that looks empty is
    /// empty.
    async fn remember_directory(&self, head: &Head) -> Result<(), RequestError> {
        let (archive, url) = (self.node.archive(), &self.settings.url);
        let scheme = url.trim().split_once("://").map(|(scheme, _)| scheme);
        let is_directory = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("file"));
        if is_directory && head.owner() == Some(archive.cluster_id()) {
            archive.remember_archive(url).await?;
        }
        Ok(())
    }

    /// Reports a state in which nothing is written to the archive, and so no log is held.
    fn stop_shipping(&self, state: ArchiveState, error: Option<String>) {
        self.node.archive().update(|report| {
            (report.state, report.last_error) = (state, error);
            (report.waiting_for, report.shipped) = (None, Shipped::Never);
        });
    }
}
