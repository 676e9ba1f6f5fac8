//! Work on a large request leaves the runtime free for heartbeats.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_raft::{PeerCallError, PeerService, Peers, TcpTransport};

use crate::cluster::{free_ports, options, start_peers};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Holds its thread, as a parser would, until another task has run.
struct Busy;

impl PeerService for Busy {
    fn call(&self, _: u16, _: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>> {
        Box::pin(async {
            let (sender, other_task) = mpsc::channel();
            tokio::spawn(async move { sender.send(vec![Bytes::from("ran")]) });
            other_task
                .recv_timeout(TIMEOUT)
                .map_err(|error| error.to_string())
        })
    }

    fn reverted(&self, _: u64, reason: String) {
        panic!("{reason}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_during_a_large_request() {
    let ports = free_ports(2);
    let caller = start_peers(options(1, &ports)).await;
    let _server = Peers::start(Arc::new(TcpTransport), options(2, &ports), Arc::new(Busy))
        .await
        .unwrap();
    let body = Bytes::from(vec![0; 3 << 20]);
    let response = loop {
        match caller.call(2, TIMEOUT, vec![body.clone()]).await {
            Err(PeerCallError::NotConnected { .. }) => tokio::task::yield_now().await,
            response => break response,
        }
    };
    assert_eq!(response.unwrap(), "ran");
}
