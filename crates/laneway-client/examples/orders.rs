//! Sends an order and bills it. Stop it with Ctrl-C.
#![allow(clippy::print_stdout, reason = "it is a program")]

use laneway_client::{Cluster, Failure, LanewayError, Message, NewMessage};
use serde_json::{Value, json};

async fn bill(message: Message) -> Result<(), Failure> {
    let order: Value = message.data()?;
    println!("billing {}", order["total"]);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), LanewayError> {
    let orders = Cluster::from_env()?.lane_queue("orders");

    // One lane for each customer: a customer's orders are handled in order.
    let order = NewMessage::json(&json!({"total": 20}))?.lane("customer-42");
    orders.producer().send(order).await?;

    orders.worker().group("billing").concurrency(8).work(bill).await
}
