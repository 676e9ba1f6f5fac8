//! Extending and settling a consumer's messages.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Visibility;
use super::run::{Consumer, PAUSE_MIN};
use crate::background::report_request_error;
use crate::messages::{Error, Receipt, SettleAction, SettleError, SettleRequest};

/// How long the extended messages of a node that died stay hidden.
const EXTENSION_SECONDS: u32 = 10;
const EXTEND_INTERVAL: Duration = Duration::from_secs(3);

impl Visibility {
    pub(super) fn seconds(self) -> u32 {
        match self {
            Self::Fixed(seconds) => seconds,
            Self::Extended => EXTENSION_SECONDS,
        }
    }
}

impl Consumer {
    fn extends(&self) -> bool {
        matches!(self.options.visibility, Visibility::Extended)
    }

    /// Returns only once an extension fails, because another consumer may then have the messages.
    pub(super) async fn keep_hidden(&self, receipts: &[Receipt]) {
        if !self.extends() {
            return std::future::pending().await;
        }
        let seconds = EXTENSION_SECONDS;
        loop {
            sleep(EXTEND_INTERVAL).await;
            let extend = |receipt: &Receipt| (*receipt, SettleAction::Visibility { seconds });
            let extensions = receipts.iter().map(extend).collect();
            if !self.settle(extensions).await {
                return;
            }
        }
    }

    /// Returns whether all were settled. It retries over a failover, because a lost ack means a duplicate,
    /// and a lost release costs a receive.
    pub(super) async fn settle(&self, mut pending: Vec<(Receipt, SettleAction)>) -> bool {
        let started = Instant::now();
        let mut is_complete = true;
        while !pending.is_empty() {
            let receipts = pending
                .iter()
                .map(|(receipt, action)| (receipt.to_string(), action.clone()));
            let request = SettleRequest {
                receipts: receipts.collect(),
                lenient: self.extends(),
                extras: Vec::new(),
            };
            let results = Box::pin(self.messages.settle(&self.queue, request, None)).await;
            let failed = |error| vec![Err(SettleError::Failed(error)); pending.len()];
            let mut results = results.unwrap_or_else(failed).into_iter();
            pending.retain(|_| {
                let Some(error) = results.next().and_then(Result::err).map(Error::from) else {
                    return false;
                };
                report_request_error(error.code.class(), format_args!("{}: {error}", self.name));
                is_complete &= error.code.is_retryable();
                error.code.is_retryable()
            });
            if !pending.is_empty() {
                if self.extends() && started.elapsed().as_secs() >= EXTENSION_SECONDS.into() {
                    return false;
                }
                sleep(PAUSE_MIN).await;
            }
        }
        is_complete
    }
}
