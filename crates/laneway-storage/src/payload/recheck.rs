//! Retries a failed payload read during maintenance. If the row store had lost locations, they are rebuilt
//! first. If the read still fails, the store reports itself unreadable, so that another replica can lead.

use std::sync::{MutexGuard, PoisonError};

use super::read::{Budget, Span};
use super::{Maintenance, PayloadError, PayloadStore};
use crate::sealed::FileError;

/// A read that failed and has not succeeded since.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedRead {
    span: Span,
    budget: Budget,
    /// Whether the retry during maintenance failed too.
    retry_failed: bool,
}

impl PayloadStore {
    /// Whether a read keeps failing, for any reason. [`PayloadStore::compact`] repeats it until it succeeds.
    pub fn is_unreadable(&self) -> bool {
        self.failed_read().is_some_and(|failed| failed.retry_failed)
    }

    pub(super) fn read_failed(&self, span: Span, budget: Budget) {
        self.failed_read().get_or_insert(FailedRead {
            span,
            budget,
            retry_failed: false,
        });
    }

    pub(super) fn recheck(&self, maintenance: &mut Maintenance) {
        let Some(failed) = *self.failed_read() else { return };
        let read = || self.read_again(failed.span, failed.budget);
        let mut result = read();
        // Rebuild the rows only once, because that reads the index of every spilled file.
        if let Err(error @ (PayloadError::Rows(_) | PayloadError::RowsMissing { .. })) = &result
            && !failed.retry_failed
        {
            self.rows_failed(maintenance, error);
            self.maintain_rows(maintenance);
            result = read();
        }
        let partition = self.shared.partition;
        match &result {
            Ok(()) if failed.retry_failed => tracing::info!(%partition, "payloads can be read again"),
            Err(error) if !failed.retry_failed => {
                tracing::error!(%partition, %error, "payloads cannot be read, so this node gives up its leadership");
            }
            Ok(()) | Err(_) => {}
        }
        // Compaction cannot have removed the file, because the maintenance lock is held.
        if let Err(PayloadError::File(error @ FileError::Io { file, .. })) = &result
            && error.is_lasting()
        {
            self.shared.damage.record(file, error);
        }
        *self.failed_read() = result.is_err().then_some(FailedRead {
            retry_failed: true,
            ..failed
        });
    }

    fn failed_read(&self) -> MutexGuard<'_, Option<FailedRead>> {
        self.shared
            .failed_read
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
