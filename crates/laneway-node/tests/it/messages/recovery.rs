//! Redrives whose partitions a recovery took back in time.

use std::collections::BTreeSet;
use std::sync::Arc;

use laneway_core::command::Command;
use laneway_core::ids::{PartitionId, Slot};
use laneway_core::messages::{MessageCommand, Operation};
use laneway_node::backup::Recovery;
use laneway_storage::vfs::RealVfs;

use super::*;
use crate::growth::grow;
use crate::stopped_log::{StoppedLog, without_checkpoints};

const MESSAGES: u32 = 400;
const GROUPS: u32 = 100;
const BEHIND: [u16; 2] = [0, 1];

fn is_hold(command: &Command) -> bool {
    let Command::Messages(MessageCommand::Queue { operation, .. }) = command else {
        return false;
    };
    matches!(
        operation,
        Operation::HoldV2 { .. } | Operation::HoldDeadLetters { .. }
    )
}

async fn fifo(node: &Node, name: &str, dead_letter: Option<&Client>) -> Client {
    let settings = QueuePatch {
        dedup_scope: Some(DedupScope::Group),
        dead_letter: dead_letter.map(|dlq| Some((dlq.queue.key.clone(), 1))),
        ..QueuePatch::default()
    };
    Client::create(node, name, QueueType::Fifo, settings).await
}

#[tokio::test]
async fn redrive_ends_after_its_sources_went_back_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = small(dir.path());
    options.partitions = 4;
    without_checkpoints(&mut options);
    let (node, _) = Node::start(options.clone()).await.unwrap();
    // This also raises the feature level.
    node.growth().grow(4, true).await.unwrap();
    let dlq = fifo(&node, "dlq", None).await;
    let (q, other) = (
        fifo(&node, "q", Some(&dlq)).await,
        fifo(&node, "other", None).await,
    );
    for first in (0..MESSAGES).step_by(100) {
        let message = |number: u32| NewMessage {
            dedup_id: Some(number.to_string()),
            ..grouped(number, GROUPS)
        };
        q.send((first..first + 100).map(message)).await;
    }
    q.drain(nack).await;
    let new = NewRedrive {
        destination: Some(other.queue.key.clone()),
        rate: Some(100),
        ..NewRedrive::default()
    };
    let id = dlq.start_redrive(new).await.id;
    dlq.await_redrive(id, |redrive| redrive.counts.moved >= 240).await;
    node.shutdown().await;

    let log = StoppedLog::open(Arc::new(RealVfs), &options);
    for partition in BEHIND.map(PartitionId) {
        log.go_back(log.find(partition, is_hold));
    }
    drop(log);
    Recovery::inspect_on(laneway_replica::seams::Seams::machine().vfs, &options)
        .unwrap()
        .commit()
        .unwrap();

    let (node, _) = Node::start(options).await.unwrap();
    let (dlq, other) = (dlq.via(&node), other.via(&node));
    dlq.await_redrive(id, finished).await;
    grow(&node, 6).await;
    eventually(async || node.backup().await.ok().map(drop)).await;
    let kept = [numbers(&other.drain(ack).await), numbers(&dlq.drain(ack).await)].concat();
    let kept = BTreeSet::from_iter(kept);
    // Only a destination that went back in time loses messages.
    let destination = other.api.queue(&other.queue).await.unwrap().queue_id();
    for number in (0..MESSAGES).filter(|number| !kept.contains(number)) {
        let slot = Slot::of(destination, &format!("g{}", number % GROUPS));
        assert!(BEHIND.contains(&(slot.0 % 4)), "message {number} is lost");
    }
    node.shutdown().await;
}
