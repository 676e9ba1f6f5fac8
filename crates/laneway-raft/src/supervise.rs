//! Starts the tasks that must not die unnoticed, and tells their owner when one fails.
//!
//! A group's task that fails restarts its replica, and a task of [`Peers`](crate::Peers) stops the node.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use tokio::task::AbortHandle;

/// Spawns `task`, and calls `on_failure` with a reason if it panics or returns an error. The task returns
/// `Ok` only if it was meant to end. An abort is no failure.
pub(crate) fn spawn(
    name: &'static str,
    task: impl Future<Output = Result<(), String>> + Send + 'static,
    on_failure: impl FnOnce(String) + Send + 'static,
) -> AbortHandle {
    // Boxed, because each wrapping future would reserve the task's size again.
    let task = Box::pin(task);
    #[cfg(test)]
    let task = async move {
        assert_ne!(tests::PANICKING.get(), name);
        task.await
    };
    let supervised = async move {
        match AssertUnwindSafe(task).catch_unwind().await {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => on_failure(reason),
            // The panic hook has logged the message and its location.
            Err(_) => on_failure(format!("the {name} panicked")),
        }
    };
    tokio::spawn(supervised).abort_handle()
}

#[cfg(test)]
pub(crate) mod tests {
    thread_local! {
        /// The name of the task that panics when it starts on this thread.
        pub(crate) static PANICKING: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
    }
}
