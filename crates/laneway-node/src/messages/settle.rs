//! Ack, nack, release and visibility changes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::internal::jobs::NackReason;
use laneway_core::messages::{Operation, Settle};
use laneway_raft::FeatureLevel;

use super::idempotency::idempotency;
use super::jobs::records::{PROGRESS_BYTES_MAX, RESULT_BYTES_MAX, SMALL_RESULT_BYTES_MAX};
use super::jobs::settling::{Extras, Settling};
use super::jobs::store_logs::DeliveryLog;
use super::leader::{Apply, Indexed};
use super::{
    Error, ErrorCode, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest, validate,
};

/// A nack's error text stays in memory, so it is cut to this length.
const ERROR_BYTES_MAX: usize = 1_024;

type SettleResult = Result<(), SettleError>;

impl Messages {
    /// Settles each receipt on its own, and returns the results in request order.
    pub async fn settle(
        &self,
        queue: &QueueRef,
        request: SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        self.settle_with(queue, request, Vec::new(), key).await
    }

    /// Like [`Self::settle`], with extras for no receipt or for each. A value that is too large fails its
    /// receipt with `MessageTooLarge`. From feature level 9, each partition takes one commit.
    pub fn settle_with<'a>(
        &'a self,
        queue: &'a QueueRef,
        mut request: SettleRequest,
        mut extras: Vec<Extras>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SettleResult>, Error>> {
        Box::pin(async move {
            check(&mut request)?;
            if extras.iter().any(|it| it.value.is_some()) {
                self.check_level_at(FeatureLevel::RELEASE_0_4, "result or progress")
                    .await?;
            }
            // A value is the same in the older form, so only the other parts need the true level.
            let gains = |it: &Extras| it.reason.is_some() || it.details.is_some() || it.log.is_some();
            let has_level_9 =
                extras.iter().any(gains) && self.router.has_level(FeatureLevel::RELEASE_0_9).await?;
            let mut late_logs = Vec::new();
            if !has_level_9 && extras.iter().any(gains) {
                late_logs = Box::pin(self.fit_level_8(queue, &mut request, &mut extras)).await?;
            }
            let (request, extras) = (&request, &extras[..]);
            let settle = move |queue| self.settle_in(queue, request, extras, has_level_9, key);
            let results = self.on_queue(queue, settle).await?;
            if has_level_9 {
                late_logs = logs_of_oversized(&results, extras);
            }
            if !late_logs.is_empty() {
                self.store_logs(queue, late_logs).await;
            }
            Ok(results)
        })
    }

    /// Below feature level 9, logs take a commit of their own, and a nack has fewer reasons. Returns the logs
    /// of renewals, which must wait because the leases may be about to end.
    async fn fit_level_8(
        &self,
        queue: &QueueRef,
        request: &mut SettleRequest,
        extras: &mut [Extras],
    ) -> Result<Vec<DeliveryLog>, Error> {
        let level = FeatureLevel::RELEASE_0_8;
        let (mut logs, mut late_logs) = (Vec::new(), Vec::new());
        for ((_, action), extras) in request.receipts.iter_mut().zip(extras) {
            match (extras.reason, &*action) {
                (
                    Some(NackReason::Interrupted),
                    SettleAction::Nack {
                        delay_seconds: None | Some(0),
                        ..
                    },
                ) => {
                    (*action, extras.reason) = (SettleAction::Release, None);
                }
                (Some(NackReason::Release | NackReason::Interrupted), _) => {
                    self.check_level_at(level, "a release with a delay").await?;
                }
                (Some(NackReason::UnknownJob), _) if self.router.has_level(level).await? => {}
                _ => extras.reason = None,
            }
            extras.details = None;
            let log = extras.log.take().map(Arc::unwrap_or_clone);
            match action {
                SettleAction::Visibility { .. } => late_logs.extend(log),
                _ => logs.extend(log),
            }
        }
        if !logs.is_empty() {
            self.store_logs(queue, logs).await;
        }
        Ok(late_logs)
    }

    /// Releases messages that no client received, wherever a split has moved them. Errors are ignored: the
    /// visibility timeout then returns the messages.
    pub(super) async fn release_undelivered(&self, queue: &Queue, mut pending: Vec<Receipt>, lenient: bool) {
        while let Some(first) = pending.first() {
            let table = self.router.slots();
            let route_of = |receipt: &Receipt| table.route(receipt.position.lane.slot());
            let route = route_of(first);
            let part: Vec<_>;
            (part, pending) = pending
                .into_iter()
                .partition(|receipt| route_of(receipt) == route);
            let receipts = part
                .iter()
                .map(|receipt| (*receipt, SettleAction::Release))
                .collect();
            let release = Apply::new(queue, None, Operation::Settle(Settle { receipts, lenient }));
            if self.apply_by(route, release).await.is_none() {
                pending.extend(part);
            }
        }
    }

    async fn settle_in(
        &self,
        queue: Arc<Queue>,
        request: &SettleRequest,
        extras: &[Extras],
        has_level_9: bool,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        let idempotency = if key.is_some() && extras.iter().any(|it| it.value.is_some()) {
            let values = Vec::from_iter(extras.iter().map(|it| &it.value));
            idempotency(key, ("settle", queue.id), &(request, values))?
        } else {
            idempotency(key, ("settle", queue.id), request)?
        };
        let (valid, all) = parse(request, extras, self.result_bytes_max(extras).await?);
        let settling = &Settling {
            queue: &queue,
            request,
            extras: &self.seal(&queue, extras)?,
            replay_key: self.bind_key(&queue, idempotency).await?,
            has_level_9,
        };
        let settle =
            |route, part: Vec<Indexed>| async move { self.settle_part(settling, route, &part).await };
        self.apply_to_receipts(&valid, all, settle).await
    }

    /// The limit of one result. Fails if those within it are too large for one command.
    async fn result_bytes_max(&self, extras: &[Extras]) -> Result<usize, Error> {
        let sizes = || extras.iter().filter_map(|it| it.value.as_ref()).map(Bytes::len);
        let is_small = sizes().all(|bytes| bytes <= SMALL_RESULT_BYTES_MAX);
        if is_small || !Box::pin(self.router.has_level(FeatureLevel::RELEASE_0_7)).await? {
            return Ok(SMALL_RESULT_BYTES_MAX);
        }
        let bytes: usize = sizes().filter(|bytes| *bytes <= RESULT_BYTES_MAX).sum();
        if bytes > validate::BATCH_BYTES_MAX {
            let text = format!(
                "the results have {bytes} bytes together, and the limit is {}",
                validate::BATCH_BYTES_MAX
            );
            return Err(Error::new(ErrorCode::MessageTooLarge, text));
        }
        Ok(RESULT_BYTES_MAX)
    }

    fn seal(&self, queue: &Queue, extras: &[Extras]) -> Result<Vec<Extras>, Error> {
        let mut extras = extras.to_vec();
        for Extras { value, details, .. } in &mut extras {
            // A stack trace quotes errors and their causes, which often quote the payload.
            let stack = details
                .as_mut()
                .map(|it| &mut it.stack)
                .filter(|it| !it.is_empty());
            for text in value.iter_mut().chain(stack) {
                if let Some(sealed) = self.keyring.seal_body(&queue.name, text, queue.is_encrypted())? {
                    *text = sealed.into();
                }
            }
        }
        Ok(extras)
    }
}

/// A receipt whose value is too large is in no command, so its log needs one of its own.
fn logs_of_oversized(results: &[SettleResult], extras: &[Extras]) -> Vec<DeliveryLog> {
    let logs = results
        .iter()
        .zip(extras)
        .filter_map(|(result, extras)| match result {
            Err(SettleError::Failed(error)) if error.code == ErrorCode::MessageTooLarge => {
                extras.log.as_deref()
            }
            _ => None,
        });
    logs.cloned().collect()
}

/// Also cuts the errors to their limit.
fn check(request: &mut SettleRequest) -> Result<(), Error> {
    validate::batch("receipts", request.receipts.len())?;
    for (_, action) in &mut request.receipts {
        validate::settle_action(action)?;
        if let SettleAction::Nack {
            error: Some(error), ..
        } = action
        {
            let end = (0..=ERROR_BYTES_MAX.min(error.len())).rfind(|end| error.is_char_boundary(*end));
            error.truncate(end.unwrap_or(0));
        }
    }
    Ok(())
}

/// The receipts to settle, and an error for each item of the request, which their results replace.
fn parse(
    request: &SettleRequest,
    extras: &[Extras],
    result_bytes_max: usize,
) -> (Vec<Indexed>, Vec<SettleResult>) {
    let (mut valid, mut all) = (
        Vec::new(),
        vec![Err(SettleError::Malformed); request.receipts.len()],
    );
    for (index, (text, action)) in request.receipts.iter().enumerate() {
        let Ok(receipt) = text.parse() else { continue };
        let bytes = extras
            .get(index)
            .and_then(|it| it.value.as_ref())
            .map_or(0, Bytes::len);
        let (field, bytes_max) = match action {
            SettleAction::Ack => ("result", result_bytes_max),
            _ => ("progress", PROGRESS_BYTES_MAX),
        };
        if bytes > bytes_max {
            let text = format!("the {field} has {bytes} bytes, and the limit is {bytes_max}");
            all[index] = Err(SettleError::Failed(Error::new(ErrorCode::MessageTooLarge, text)));
        } else {
            valid.push((index, receipt));
        }
    }
    (valid, all)
}
