//! Tells the broker which receives got no response, so that it returns their messages at once.

use std::sync::{Mutex, MutexGuard, PoisonError};

use laneway_wire::failover::{LOST_RECEIVES_HEADER, LOST_RECEIVES_MAX, RECEIVE_ID_HEADER};

use crate::failover::unique_id;
use crate::{Client, ClientError};

/// More than one request can report, because all of a worker's receives may fail together, and again.
const KEPT_MAX: usize = 4 * LOST_RECEIVES_MAX;

/// The ids that the broker has not confirmed, oldest first.
#[derive(Debug, Default)]
pub(super) struct LostReceives(Mutex<Vec<String>>);

/// Counts as lost if it is dropped with its id, as when a stop cancels a long poll.
struct Attempt<'a> {
    lost: &'a LostReceives,
    id: Option<String>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id.take() else { return };
        let mut ids = self.lost.ids();
        ids.push(id);
        if ids.len() > KEPT_MAX {
            ids.remove(0);
        }
    }
}

impl LostReceives {
    /// Makes one attempt of a receive under a new id.
    pub(super) async fn track<T, F>(
        &self,
        mut client: Client,
        receive: impl FnOnce(Client) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let id = unique_id();
        let reported = Vec::from_iter(self.ids().iter().take(LOST_RECEIVES_MAX).cloned());
        client.headers.push((RECEIVE_ID_HEADER, id.clone()));
        if !reported.is_empty() {
            client.headers.push((LOST_RECEIVES_HEADER, reported.join(",")));
        }
        let mut attempt = Attempt {
            lost: self,
            id: Some(id),
        };
        let result = receive(client).await;
        match &result {
            Ok(_) => self.ids().retain(|id| !reported.contains(id)),
            Err(error) if error.outcome_unknown() => return result,
            // The rejections during an election leased nothing, and must not displace an id that did.
            Err(_) => {}
        }
        attempt.id.take();
        result
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids().is_empty()
    }

    fn ids(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Notify;

    use super::*;
    use crate::{Cluster, Message};

    /// Waits for a request with this header, and returns the value and the open connection.
    async fn next_with(listener: &TcpListener, header: &str) -> (String, BufReader<TcpStream>) {
        let prefix = format!("{header}: ");
        loop {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                match line.strip_prefix(&prefix) {
                    Some(value) => return (value.to_owned(), lines.into_inner()),
                    None if line.is_empty() => break,
                    None => {}
                }
            }
        }
    }

    /// Responds to the worker's first request as a proxy that hides `/health` does.
    async fn hide_health(listener: &TcpListener) {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "GET /health HTTP/1.1");
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        let response = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        lines.into_inner().write_all(response).await.unwrap();
    }

    #[tokio::test]
    async fn a_stop_reports_its_cancelled_poll_and_succeeds_even_if_that_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let worker = Cluster::new([client]).unwrap().message_queue("q").worker();
        let stop = Notify::new();
        let running = worker.run(|_: Message| async { Ok(()) }, stop.notified());
        let broker = async {
            hide_health(&listener).await;
            let (id, _poll) = next_with(&listener, RECEIVE_ID_HEADER).await;
            stop.notify_one();
            for _ in 0..2 {
                let (lost, _) = next_with(&listener, LOST_RECEIVES_HEADER).await;
                assert!(lost.contains(&id));
            }
            drop(listener);
        };
        let both = Box::pin(async { tokio::join!(running, broker).0 });
        tokio::time::timeout(Duration::from_secs(60), both)
            .await
            .unwrap()
            .unwrap();
    }
}
