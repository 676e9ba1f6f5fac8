//! Waiting for a job or workflow to end. The gateway waits, so that no call to a peer stays open.

use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::Slot;
use tokio::time::{Instant, sleep_until};

use super::Jobs;
use crate::api::RequestError;
use crate::messages::error::failed;
use crate::messages::validate;

/// The pause between reads, for the ends whose signal is lost.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A node that can expect no signal doubles its pause from this.
const PAUSE_MIN: Duration = Duration::from_millis(10);

impl Jobs {
    /// Reads until `read` says that the record has ended, the time is up, or `stop` resolves.
    pub(crate) async fn until_ended<'a, T: Send>(
        &'a self,
        (slot, id): (Slot, u128),
        wait_seconds: u32,
        mut stop: BoxFuture<'a, ()>,
        read: impl Fn() -> BoxFuture<'a, Result<(T, bool), RequestError>> + Send,
    ) -> Result<T, RequestError> {
        validate::range("waitTime", wait_seconds, validate::WAIT_SECONDS).map_err(failed)?;
        let deadline = Instant::now() + Duration::from_secs(wait_seconds.into());
        let (mut last, mut parking, mut pause) = (None, None, PAUSE_MIN);
        let mut turn = None;
        loop {
            let partition = self.replicas.handle(self.router.partition_of_slot(slot));
            let mut watch = partition
                .filter(|_| wait_seconds > 0)
                .map(|partition| partition.ends.watch(id));
            let is_signalled = watch.is_some() && self.waiters.subscribe_end(slot, id).await;
            let result = read().await;
            drop(turn.take());
            let known = match (result, last.take()) {
                (Ok((record, true)), _) => return Ok(record),
                (Ok((record, false)), _) => record,
                // A wait outlasts an election. What it read before was true during the request.
                (Err(error), Some(record)) if error.is_no_leader() => record,
                (Err(error), _) => return Err(error),
            };
            if Instant::now() >= deadline {
                return Ok(known);
            }
            if parking.is_none() {
                parking = Some(self.waiters.parking_slot()?);
            }
            pause = if is_signalled {
                PAUSE_MAX
            } else {
                PAUSE_MAX.min(2 * pause)
            };
            let ended = async {
                match &mut watch {
                    Some(watch) => watch.ended().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut stop => return Ok(known),
                () = ended => {}
                () = sleep_until(deadline.min(Instant::now() + pause)) => {}
            }
            turn = tokio::select! {
                biased;
                turn = self.replicas.memory().read_turn(self.router.partition_of_slot(slot)) => Some(turn),
                () = &mut stop => return Ok(known),
                () = sleep_until(deadline) => return Ok(known),
            };
            last = Some(known);
        }
    }
}
