//! `join_all` and `try_join_all` for code that does not run per message.
//!
//! Those of `futures_util` compile a task set and a heap for every type of future. These box each future, and
//! so share one instance.

use futures_util::future::{self, BoxFuture};

/// Runs the futures concurrently, and returns their outputs in order.
pub(crate) fn join_all<F>(futures: impl IntoIterator<Item = F>) -> impl Future<Output = Vec<F::Output>>
where
    F: Future<Output: Send> + Send,
{
    let futures: Vec<F> = futures.into_iter().collect();
    async move {
        let mut outputs = Vec::new();
        outputs.resize_with(futures.len(), || None);
        let mut tasks: Vec<BoxFuture<'_, ()>> = Vec::new();
        for (future, output) in futures.into_iter().zip(&mut outputs) {
            tasks.push(Box::pin(async move { *output = Some(future.await) }));
        }
        future::join_all(tasks).await;
        outputs.into_iter().flatten().collect()
    }
}

/// Like [`join_all`], but the first error drops the other futures.
pub(crate) fn try_join_all<T: Send, E, F>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Result<Vec<T>, E>>
where
    F: Future<Output = Result<T, E>> + Send,
{
    let futures: Vec<F> = futures.into_iter().collect();
    async move {
        let mut outputs = Vec::new();
        outputs.resize_with(futures.len(), || None);
        let mut tasks: Vec<BoxFuture<'_, Result<(), E>>> = Vec::new();
        for (future, output) in futures.into_iter().zip(&mut outputs) {
            tasks.push(Box::pin(async move {
                *output = Some(future.await?);
                Ok(())
            }));
        }
        future::try_join_all(tasks).await?;
        Ok(outputs.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn futures_run_concurrently_and_outputs_keep_their_order() {
        // `futures_util` changes its algorithm above 30 futures.
        for count in [0, 3, 40] {
            let barrier = &Barrier::new(count);
            let meet = |n| async move {
                barrier.wait().await;
                Ok::<_, ()>(n)
            };
            let expected: Vec<_> = (0..count).map(Ok).collect();
            assert_eq!(join_all((0..count).map(meet)).await, expected);
            assert_eq!(try_join_all((0..count).map(meet)).await, Ok((0..count).collect()));
        }
    }

    #[tokio::test]
    async fn an_error_does_not_wait_for_the_other_futures() {
        let futures = [false, true].map(|fails| async move {
            if fails {
                return Err("failed");
            }
            Ok(future::pending::<u8>().await)
        });
        assert_eq!(try_join_all(futures).await, Err("failed"));
    }
}
