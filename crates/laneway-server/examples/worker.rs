//! Pushes an order and processes it, with the published Rust client `queen-mq`.
#![allow(clippy::print_stdout, reason = "it is a program")]

use std::time::Duration;

use queen_mq::{Config, Message, Queen, SubscriptionMode};
use serde_json::json;

#[tokio::main]
async fn main() -> Result<(), queen_mq::Error> {
    let url = std::env::var("LANEWAY_URL").unwrap_or_else(|_| "http://127.0.0.1:6632".to_owned());
    let queen = Queen::connect(Config::new(url))?;

    // One lane for each customer: a customer's orders are processed in order.
    let lane = queen.queue("rust-orders").partition("customer-42");
    lane.push(json!({ "total": 20 })).await?;

    let summary = queen
        .queue("rust-orders")
        .group("billing")
        .subscription_mode(SubscriptionMode::All)
        .limit(1)
        .idle(Duration::from_secs(10))
        .consume(|order: Message| async move {
            println!("billing {}", order.data["total"]);
            // An error instead fails the message: it comes again until its retry budget is spent.
            Ok::<_, queen_mq::Error>(())
        })
        .await?;
    println!("{} acked", summary.acked);
    Ok(())
}
