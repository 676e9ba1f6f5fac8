//! Work on a large request leaves the runtime free for heartbeats.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_raft::{PeerCallError, PeerService, Peers, TcpTransport, offload_future, offload_rest};
use tokio::sync::{Barrier, Semaphore};
use tokio::task::JoinSet;

use crate::cluster::{free_ports, options, start_peers};

const TIMEOUT: Duration = Duration::from_secs(30);
const LARGE: usize = 3 << 20;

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
    let body = Bytes::from(vec![0; LARGE]);
    let response = loop {
        match caller.call(2, TIMEOUT, vec![body.clone()]).await {
            Err(PeerCallError::NotConnected { .. }) => tokio::task::yield_now().await,
            response => break response,
        }
    };
    assert_eq!(response.unwrap(), "ran");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_once_a_request_turns_out_to_be_large() {
    let request = tokio::spawn(async {
        let handler = pin!(async {
            offload_rest(LARGE).await;
            Busy.call(1, Bytes::new()).await
        });
        offload_future(0, handler).await
    });
    assert_eq!(request.await.unwrap().unwrap(), ["ran"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_requests_all_wait_at_once_but_only_one_for_each_core_runs() {
    let cores = std::thread::available_parallelism().unwrap().get();
    let shared = Arc::new((Barrier::new(8 * cores), Semaphore::new(cores)));
    let mut requests = JoinSet::new();
    for _ in 0..8 * cores {
        let shared = Arc::clone(&shared);
        requests.spawn(async move {
            let (all_waiting, free_cores) = &*shared;
            let handler = pin!(async {
                all_waiting.wait().await;
                let core = free_cores.try_acquire();
                Busy.call(1, Bytes::new()).await.unwrap();
                core.is_ok()
            });
            // The inner call must not wait for a second permit.
            offload_future(LARGE, pin!(offload_future(LARGE, handler))).await
        });
    }
    let had_core = tokio::time::timeout(TIMEOUT, requests.join_all()).await;
    assert_eq!(had_core.unwrap(), vec![true; 8 * cores]);
}
