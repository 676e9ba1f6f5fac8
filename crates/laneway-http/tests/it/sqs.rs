//! The SQS contract. Every case runs in both protocols; `script` describes the format of the `.txt` tables.

pub(crate) mod access;
pub(crate) mod client;
pub(crate) mod script;
mod wire;

use laneway_node::Node;

use self::client::Sqs;
use crate::broker::Broker;

async fn check(tables: &[&str]) {
    let broker = Broker::start().await;
    for name in tables {
        let table = &std::fs::read_to_string(format!("tests/it/sqs/{name}.txt")).unwrap();
        for sqs in Sqs::both(&broker) {
            sqs.run(table).await;
            sqs.delete_queues().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queues_attributes_tags_and_permissions() {
    check(&["queues"]).await;
}

#[tokio::test(start_paused = true)]
async fn messages_and_batches() {
    check(&["messages", "batches"]).await;
}

#[tokio::test(start_paused = true)]
async fn fifo_queues_and_dead_letters() {
    check(&["fifo", "dead_letters"]).await;
}
