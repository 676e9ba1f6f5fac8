//! Confirms the start of a job's last attempt. The broker gives back an attempt that was never confirmed.

use std::time::Duration;

use tokio::time::Instant;

use super::message::Lease;
use super::{Failure, Message};
use crate::Client;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Pending,
    DoneAt(Instant),
}

impl Lease {
    /// That of the running job, if it needs one.
    pub(super) fn confirmation(&self) -> Option<Confirmation> {
        self.reports.values().confirmation
    }
}

impl Message {
    pub(super) fn needs_confirmation(&self) -> bool {
        self.content.job.as_ref().is_some_and(|job| job.confirm_start)
    }

    /// Returns `Ok` once the job may run. If the lease is lost first, the runner drops this future.
    pub(super) async fn confirm_start(&self) -> Result<(), Failure> {
        let lease = &self.lease;
        let worker = &lease.worker;
        let confirm = |client: Client| async move {
            let receipts = &lease.receipts[self.index..=self.index];
            worker
                .settle(&client, "start", receipts)
                .await?
                .into_iter()
                .collect::<Result<(), _>>()
        };
        match worker.cluster_within_lease().retry(None, None, confirm).await {
            Ok(()) => {
                lease.reports.values().confirmation = Some(Confirmation::DoneAt(Instant::now()));
                Ok(())
            }
            // Only the item was rejected, so the delivery is no longer this worker's.
            Err(error) if error.status().is_none() => {
                lease.lose();
                std::future::pending().await
            }
            Err(error) => {
                tracing::warn!(queue = %worker.queue.name, %error, "cannot confirm the start of a job");
                Err(Failure::Postpone(Duration::from_secs(
                    worker.lease_seconds.into(),
                )))
            }
        }
    }
}
