//! Ack, nack, release and visibility changes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::messages::{Operation, Settle};

use super::by_partition::Results;
use super::idempotency::idempotency;
use super::leader::{Apply, Indexed};
use super::records::read::{PROGRESS_BYTES_MAX, RESULT_BYTES_MAX};
use super::records::settling::{Extras, Settling};
use super::validate::{self, BATCH_BYTES_MAX};
use super::{Error, ErrorCode, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest};

/// A nack's error text stays in memory, so it is cut to this length.
const ERROR_BYTES_MAX: usize = 1_024;

impl Messages {
    /// Settles each receipt on its own, and returns the results in request order. A value that is too large
    /// fails its receipt with `MessageTooLarge`. Each partition takes one commit.
    pub fn settle<'a>(
        &'a self,
        queue: &'a QueueRef,
        mut request: SettleRequest,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Results, Error>> {
        Box::pin(async move {
            check(&mut request)?;
            check_result_bytes(&request.extras)?;
            let (request, extras) = (&request, &request.extras[..]);
            self.on_queue(queue, move |queue| self.settle_in(queue, request, extras, key))
                .await
        })
    }

    /// Releases messages that no client received, wherever a split has moved them. Errors are ignored: the
    /// visibility timeout then returns the messages.
    pub(super) async fn release_undelivered(&self, queue: &Queue, receipts: Vec<Receipt>, lenient: bool) {
        let receipts = Vec::from_iter(receipts.into_iter().enumerate());
        let release = |route, part: Vec<Indexed>| {
            let receipts = part.iter().map(|(_, it)| (*it, SettleAction::Release)).collect();
            self.apply_by(
                route,
                Apply::new(queue, None, Operation::Settle(Settle { receipts, lenient })),
            )
        };
        let all = vec![Ok(()); receipts.len()];
        drop(self.apply_to_receipts(&receipts, all, release).await);
    }

    async fn settle_in(
        &self,
        queue: Arc<Queue>,
        request: &SettleRequest,
        extras: &[Extras],
        key: Option<&str>,
    ) -> Result<Results, Error> {
        let idempotency = if key.is_some() && extras.iter().any(|it| it.value.is_some()) {
            let values = Vec::from_iter(extras.iter().map(|it| &it.value));
            idempotency(key, ("settle", queue.id), &(request, values))?
        } else {
            idempotency(key, ("settle", queue.id), request)?
        };
        let Parsed {
            mut valid,
            only_logs,
            mut all,
        } = parse(request, extras);
        let settling = &Settling {
            queue: &queue,
            request,
            extras: &self.seal(&queue, extras)?,
            replay_key: self.bind_key(&queue, idempotency).await?,
        };
        let settle =
            |route, part: Vec<Indexed>| async move { self.settle_part(settling, route, &part).await };
        let refunds = self.apply_charges(&queue, &mut valid, extras, &mut all).await?;
        let results = self.apply_to_receipts(&valid, all, settle).await?;
        self.refund(&queue, refunds, &results).await;
        if !only_logs.is_empty() {
            // The outcome that follows this failure brings the charge again.
            let extras = &Vec::from_iter(extras.iter().map(|it| Extras {
                charge: None,
                ..it.clone()
            }));
            let store = |route, part: Vec<Indexed>| async move {
                self.store_logs(settling.queue, extras, route, &part).await
            };
            // These receipts have failed already, and keep that error.
            drop(Box::pin(self.apply_to_receipts(&only_logs, results.clone(), store)).await);
        }
        Ok(results)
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

/// Fails if the results are too large for one command. One that is too large by itself fails alone.
fn check_result_bytes(extras: &[Extras]) -> Result<(), Error> {
    let sizes = extras.iter().filter_map(|it| it.value.as_ref()).map(Bytes::len);
    let bytes: usize = sizes.filter(|bytes| *bytes <= RESULT_BYTES_MAX).sum();
    if bytes > BATCH_BYTES_MAX {
        let text = format!("the results have {bytes} bytes together, and the limit is {BATCH_BYTES_MAX}");
        return Err(Error::new(ErrorCode::MessageTooLarge, text));
    }
    Ok(())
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

struct Parsed {
    /// The receipts to settle.
    valid: Vec<Indexed>,
    /// The receipts whose value is too large, but whose log is still stored.
    only_logs: Vec<Indexed>,
    /// An error for each item of the request, which the results of `valid` replace.
    all: Results,
}

fn parse(request: &SettleRequest, extras: &[Extras]) -> Parsed {
    let (mut valid, mut only_logs) = (Vec::new(), Vec::new());
    let mut all = vec![Err(SettleError::Malformed); request.receipts.len()];
    for (index, (text, action)) in request.receipts.iter().enumerate() {
        let Ok(receipt) = text.parse() else { continue };
        let bytes = extras
            .get(index)
            .and_then(|it| it.value.as_ref())
            .map_or(0, Bytes::len);
        let (field, bytes_max) = match action {
            SettleAction::Ack => ("result", RESULT_BYTES_MAX),
            _ => ("progress", PROGRESS_BYTES_MAX),
        };
        if bytes > bytes_max {
            let text = format!("the {field} has {bytes} bytes, and the limit is {bytes_max}");
            all[index] = Err(SettleError::Failed(Error::new(ErrorCode::MessageTooLarge, text)));
            only_logs.extend(extras[index].log.as_ref().map(|_| (index, receipt)));
        } else {
            valid.push((index, receipt));
        }
    }
    Parsed {
        valid,
        only_logs,
        all,
    }
}
