//! The rule of progress: beside messages that always fail, every other message is delivered within a bounded
//! number of receives, and the failing ones keep being delivered too.

use rand::Rng;

use super::clients::{retry, settle};
use super::{Action, MessageBroker, Outgoing};
use crate::workload::Client;

const MESSAGES: usize = 16;

/// A failing message must be delivered this often, which is past the deliveries that keep their place.
const REPEATS: u32 = 5;

/// Each node chooses among the partitions at random, so the bound leaves room for bad luck.
const RECEIVES_MAX: usize = 16 * MESSAGES;

const VISIBILITY_SECONDS: u32 = 1;

/// Checks the rule on a new queue. Call it after the faults, because it needs every partition.
pub async fn check_progress<B: MessageBroker>(client: &mut Client<B>) -> Result<(), String> {
    let is_fifo = client.rng.random_ratio(1, 4);
    let failing = client.rng.random_range(1..=3);
    let failure = [Action::Nack, Action::Release, Action::Hide(0)][client.rng.random_range(0..3)];
    let batch = [1, 4, MESSAGES][client.rng.random_range(0..3)];
    let name = client.request_id();
    let queue = retry(client, "create", async |broker| {
        broker.create_queue(&name, is_fifo, None).await
    })
    .await?;
    let outgoing = |number: usize| Outgoing {
        body: number.to_string(),
        group: is_fifo.then(|| number.to_string()),
    };
    let messages: Vec<_> = (0..MESSAGES).map(outgoing).collect();
    for (at, messages) in messages.chunks(batch).enumerate() {
        let key = format!("laneway-slot-{}.{at}", at % 3 * 23);
        retry(client, "send", async |broker| {
            broker.send_messages(&queue, messages, &key).await
        })
        .await?;
    }

    let mut owed = [1; MESSAGES];
    owed[..failing].fill(REPEATS);
    for _ in 0..RECEIVES_MAX {
        let receive = async |broker: &mut B| broker.receive(&queue, 1, VISIBILITY_SECONDS, None).await;
        for message in retry(client, "receive", receive).await? {
            let number = messages.iter().position(|sent| sent.body == message.body);
            let number = number.ok_or_else(|| format!("progress: nobody sent {:?}", message.body))?;
            owed[number] = owed[number].saturating_sub(1);
            let action = if number < failing { failure } else { Action::Ack };
            settle(client, &queue, &[&message.receipt], action).await?;
        }
        if owed == [0; MESSAGES] {
            return Ok(());
        }
    }
    Err(format!(
        "progress: beside {failing} messages that always get {failure:?}, these deliveries are missing after {RECEIVES_MAX} receives: {owed:?}"
    ))
}
