//! When a leader makes jobs dormant.

use laneway_core::ids::PartitionId;
use laneway_replica::memory::MemoryKind;
use laneway_replica::options::NodeSettings;

use super::*;
use crate::messages::outgoing::Outgoing;

#[tokio::test(start_paused = true)]
async fn a_full_node_makes_waiting_and_dead_jobs_dormant() {
    let cluster = TestCluster::new(1, |options| options.partitions = 1);
    let mut settings = NodeSettings::default();
    settings.memory_bytes_max = 64 << 20;
    let node = cluster
        .try_start_with(0, cluster.options(0), settings)
        .await
        .unwrap();
    let fixture = Fixture::on(node, cluster.clock).await;
    let queue = QueueRef::new("", "q");
    let job = Outgoing {
        keep_seconds: Some(600),
        ..Outgoing::default()
    };
    fixture.api().send(&queue, vec![job; 30], None).await.unwrap();
    let leased = fixture.receive("q", 10).await;

    let memory = fixture.node.memory();
    let _full = memory.charge(MemoryKind::Topics, memory.total_bytes());
    let nack = SettleAction::Nack {
        delay_seconds: None,
        error: Some("boom".into()),
    };
    let request = SettleRequest {
        receipts: leased
            .iter()
            .map(|it| (it.receipt.to_string(), nack.clone()))
            .collect(),
        lenient: false,
        extras: Vec::new(),
    };
    fixture.api().settle(&queue, request, None).await.unwrap();
    fixture.await_totals([10, 20]).await;
    let partition = fixture.node.inner.replicas.partition(PartitionId(0)).unwrap();
    crate::jobs::upkeep::round(fixture.node.jobs(), partition)
        .await
        .map(drop)
        .unwrap();
    let dormant = partition.look(|running| running.machine.messages().dormant_jobs());
    assert_eq!(dormant.await, Ok(30));
    assert_eq!(fixture.node.dormant_jobs(), 30);
    let factor = partition.look(|running| running.machine.messages().limit_factor());
    assert_eq!(factor.await, Ok(32));
    fixture.node.shutdown().await;
}
