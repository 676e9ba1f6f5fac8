//! Three nodes that are far apart.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_rig::{cluster_file, free_port, write_cluster};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::broker::Broker;
use crate::http::Http;

const NODES: [u16; 3] = [1, 2, 3];

/// Passes bytes on after `delay_ms`, without limiting their rate.
async fn copy_late(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay_ms: Arc<AtomicU64>) {
    let (sender, mut chunks) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, chunk)) = chunks.recv().await {
            sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        let due = Instant::now() + Duration::from_millis(delay_ms.load(Ordering::Relaxed));
        drop(sender.send((due, buffer[..count].to_vec())));
    }
}

/// Returns the address of a proxy in front of `target`.
async fn proxy(target: String, delay_ms: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&target).await else {
                continue;
            };
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            tokio::spawn(copy_late(near_in, far_out, Arc::clone(&delay_ms)));
            tokio::spawn(copy_late(far_in, near_out, Arc::clone(&delay_ms)));
        }
    });
    address
}

async fn start(dir: &TempDir, delay_ms: &Arc<AtomicU64>) -> Vec<Broker> {
    let settings = "partitions = 8\nraft.election_ms_min = 3000\nraft.election_ms_max = 4000";
    write_cluster(dir.path(), &NODES, settings, "listen = '127.0.0.1:0'").unwrap();
    let (mut peers, mut listens) = (Vec::new(), Vec::new());
    for node in NODES {
        let listen = format!("127.0.0.1:{}", free_port().unwrap());
        peers.push((node, proxy(listen.clone(), Arc::clone(delay_ms)).await));
        listens.push((dir.path().join(node.to_string()), listen));
    }
    std::fs::write(dir.path().join("cluster.toml"), cluster_file(settings, peers)).unwrap();
    let serve = |(data, listen): &(std::path::PathBuf, String)| {
        Broker::serve(
            &data.with_extension("toml"),
            data,
            &[("LANEWAY_PEER_LISTEN", listen)],
        )
    };
    listens.iter().map(serve).collect()
}

/// Pushes to so many lanes that every partition takes part.
fn transaction(queue: &str) -> String {
    let items = (0..64).map(|lane| json!({"queue": queue, "partition": lane.to_string(), "payload": lane}));
    let body = json!({"operations": [{"type": "push", "items": Vec::from_iter(items)}]});
    format!("POST /api/v1/transaction {body}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_over_eight_partitions_commits_although_it_takes_seconds() {
    let (dir, delay_ms) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU64::new(0)));
    let brokers = start(&dir, &delay_ms).await;
    let gateways = Vec::from_iter(brokers.iter().map(|broker| Http::new(&broker.url, "")));
    for (at, gateway) in gateways.iter().enumerate() {
        gateway.until(200, "", "GET /readyz").await;
        gateway.until(200, "", "POST /admin/v1/cluster/finalize").await;
        gateway
            .until(200, r#""success":true"#, &transaction(&format!("q{at}")))
            .await;
    }

    delay_ms.store(300, Ordering::Relaxed);
    let commit = async |at: usize| {
        let result = gateways[at].expect(200, &transaction(&format!("q{at}"))).await;
        assert_eq!(result["success"], true, "{result}");
    };
    tokio::join!(commit(0), commit(1), commit(2));
}
