//! Unpacks a base, or an older one in place of a damaged one.

use std::io;
use std::pin::{Pin, pin};

use futures_util::{StreamExt, stream};
use laneway_node::backup::{BackupError, OfflineError};
use laneway_node::follower::{Unpacked, Unpacker};

use super::RestoreError;
use crate::{Chain, Error, Plan, format_time};

/// Unpacks the base of `plan`. While that is damaged, replaces `plan` with one through the next older base,
/// if that `is_useful`.
///
/// It fails soon after `cancel` resolves.
pub(super) async fn unpack_or_older(
    chain: &Chain,
    plan: &mut Plan,
    unpacker: &Unpacker,
    is_useful: impl Fn(&Plan) -> bool + Send,
    cancel: impl Future<Output = ()> + Send,
) -> Result<Unpacked, RestoreError> {
    let mut cancel = pin!(cancel);
    loop {
        let damage = match unpack(chain, plan, unpacker, cancel.as_mut()).await {
            Err(RestoreError::Archive(error)) if error.is_damage() => error,
            unpacked => return unpacked,
        };
        let older = tokio::select! {
            biased;
            () = cancel.as_mut() => None,
            older = chain.plan_without_base(plan) => older?,
        };
        let Some(older) = older.filter(&is_useful) else {
            return Err(damage.into());
        };
        let base = format_time(older.start.time);
        tracing::warn!(error = %damage, base, "a base is damaged; loading an older one");
        *plan = older;
    }
}

/// An error of the archive means that `cancel` has not resolved.
async fn unpack(
    chain: &Chain,
    plan: &Plan,
    unpacker: &Unpacker,
    cancel: Pin<&mut (dyn Future<Output = ()> + Send + '_)>,
) -> Result<Unpacked, RestoreError> {
    let mut reader = chain.reader(&plan.base.data);
    reader.read_ahead(chain.objects.read_ahead_bytes());
    let chunks = stream::try_unfold(reader, async |mut reader| {
        let chunk = reader.next().await.map_err(io::Error::other)?;
        Ok(chunk.map(|chunk| (chunk, reader)))
    });
    let unpacked = unpacker.unpack(plan.start.number, chunks.take_until(cancel).boxed());
    unpacked.await.map_err(|error| {
        let cause: Option<&Error> = match &error {
            OfflineError::Backup(BackupError::Io(error)) => {
                error.get_ref().and_then(|cause| cause.downcast_ref())
            }
            _ => None,
        };
        cause
            .cloned()
            .map_or(RestoreError::Node(error), RestoreError::Archive)
    })
}
