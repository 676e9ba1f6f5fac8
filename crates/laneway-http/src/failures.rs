//! The details that workers send with a failure, and the failures that routes show.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{OptionFuture, join_all};
use laneway_core::command::AckStatus;
use laneway_core::history::{self, Cause};
use laneway_node::AckItem;
use laneway_node::dead_letters::{DescribeFailure, FailedDelivery, FailureSubject, failure_details};
use laneway_wire::failures::{AckBatchDetails, ErrorDetails, Failure};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::stamp;

/// A read may hold a message's payload.
const CONCURRENCY: usize = 8;

/// The recent failures of each subject, oldest first. `None` has none.
pub(crate) async fn read(
    gateway: &Gateway,
    subjects: Vec<Option<FailureSubject>>,
) -> Result<Vec<Vec<Failure>>, ApiError> {
    let (service, mut all) = (gateway.node.dead_letter_service(), Vec::new());
    for subjects in subjects.chunks(CONCURRENCY) {
        let mut reads = Vec::new();
        for subject in subjects {
            reads.push(OptionFuture::from(
                subject.clone().map(|subject| service.failures(subject)),
            ));
        }
        for failures in join_all(reads).await {
            all.push(failures.transpose()?.into_iter().flatten().map(shown).collect());
        }
    }
    Ok(all)
}

fn shown(failure: history::Failure) -> Failure {
    let mut shown = Failure::default();
    (shown.at, shown.attempt) = (stamp::micros(failure.at), failure.attempt);
    match failure.cause {
        Cause::Expired => (shown.expired, shown.error) = (true, "lease expired".to_owned()),
        Cause::Reported { error, details } => {
            let stack = String::from_utf8_lossy(&details.stack).into_owned();
            shown.error = error;
            shown.error_class = Some(details.class).filter(|class| !class.is_empty());
            shown.stack = Some(stack).filter(|stack| !stack.is_empty());
        }
    }
    shown
}

/// Stores the details of the failures in the body of a Queen ack, which has been parsed as `items`.
///
/// These routes ignore keys that they do not know, so details of another type are ignored too.
pub(crate) async fn describe_acks(gateway: &Gateway, items: &[AckItem], body: &[u8], is_batch: bool) {
    let is_failure = |item: &AckItem| matches!(item.status, AckStatus::Failed | AckStatus::DeadLetter);
    if !items.iter().any(is_failure) {
        return;
    }
    let details = if is_batch {
        crate::json::parse(body).map(|batch: AckBatchDetails| batch.acknowledgments)
    } else {
        crate::json::parse(body).map(|one: ErrorDetails| vec![one])
    };
    let (mut failures, mut seen) = (Vec::new(), BTreeSet::new());
    for (item, details) in items.iter().zip(details.unwrap_or_default()) {
        let (Ok(lane), Some(Ok(lease))) = (item.lane, item.lease_id) else {
            continue;
        };
        // Only a lane's first failure counts.
        if is_failure(item) && seen.insert((lane, lease)) {
            let delivery = FailedDelivery::Lane {
                lane,
                group: Arc::clone(&item.group),
                lease,
                transaction_id: Arc::clone(&item.transaction_id),
            };
            let details = failure_details(details.error_class.as_deref(), details.stack.as_deref());
            failures.extend(details.map(|details| DescribeFailure::new(delivery, details)));
        }
    }
    gateway
        .node
        .dead_letter_service()
        .describe_failures(failures)
        .await;
}
