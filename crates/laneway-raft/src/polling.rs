//! Combinators for the tasks that are polled at every message.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::error::Elapsed;

/// Awaits an event such as a shutdown, and polls it only when it has been woken. Otherwise a `select!` polls
/// it whenever another branch is woken.
pub async fn rare_event<F: Future>(event: F) -> F::Output {
    let mut set = FuturesUnordered::from_iter([event]);
    set.next().await.expect("the set has one future")
}

/// Like Tokio's `timeout`, but reads the clock only if `future` is not ready at once.
pub(crate) async fn timeout_unless_ready<F: Future>(
    limit: Duration,
    future: F,
) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    match std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(output) => Ok(output),
        Poll::Pending => tokio::time::timeout(limit, future).await,
    }
}

/// Lets the ready tasks run first. Unlike `yield_now`, it polls no sockets.
pub async fn requeue() {
    let mut polled = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut polled, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn rare_event_is_polled_only_when_woken() {
        let (polls, (signal, mut signalled)) = (Cell::new(0), oneshot::channel());
        let event = std::future::poll_fn(|context| {
            polls.set(polls.get() + 1);
            std::pin::Pin::new(&mut signalled).poll(context)
        });
        let busy = async {
            for _ in 0..10 {
                requeue().await;
            }
            signal.send(7).unwrap();
        };
        let (value, ()) = tokio::join!(rare_event(event), busy);
        assert_eq!((value, polls.get()), (Ok(7), 2));
    }
}
