//! The SNS contract, in the table format of the SQS tests.

mod access;
mod client;
mod limits;
mod signatures;
mod urls;

use self::client::Sns;
use crate::broker::Broker;

async fn check(table: &str) {
    let broker = &Broker::start().await;
    Sns { broker, key: None }.run(table).await;
}

#[tokio::test(start_paused = true)]
async fn topics_attributes_and_tags() {
    check(include_str!("sns/topics.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn subscriptions_and_their_attributes() {
    check(include_str!("sns/subscriptions.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn publishes_reach_queues() {
    check(include_str!("sns/publishing.txt")).await;
}
