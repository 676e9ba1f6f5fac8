//! Measures the partition machine's memory per message in flight, for a standard queue and batches of 10. Linux only.

use std::error::Error;
use std::io::Write;

use laneway_core::command::{Block, Command};
use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::messages::{
    MessageCommand, Operation, Queue, QueueType, Receive, ResourceId, SendBatch, SendItem, SendLane, Settings,
};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::time::WallTime;

const MESSAGES: u64 = 1_000_000;
const BATCH: u8 = 10;

fn resident_bytes() -> Result<u64, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status
        .split_whitespace()
        .skip_while(|word| *word != "VmRSS:")
        .nth(1);
    Ok(kib.ok_or("no VmRSS in /proc/self/status")?.parse::<u64>()? * 1024)
}

fn main() -> Result<(), Box<dyn Error>> {
    let version = CatalogVersion(1);
    let queue = Queue {
        id: ResourceId::new(WallTime(0), version),
        project: "default".into(),
        name: "jobs".into(),
        queue_type: QueueType::Standard,
        settings: Settings::default(),
        single_slot: false,
        redrive: None,
        created: WallTime(0),
        updated: WallTime(0),
        version,
    };
    let mut machine = PartitionMachine::new(PartitionId(0), Limits::default());
    machine.apply(Command::Messages(MessageCommand::PutQueue(queue.clone().into())));
    let before = resident_bytes()?;
    for batch in 0..MESSAGES / u64::from(BATCH) {
        let lane = SendLane {
            slot: queue.hashed_slot(batch),
            group: String::new(),
            items: vec![SendItem::default(); BATCH.into()],
            block: Block::default(),
        };
        let send = SendBatch {
            version,
            idempotency: None,
            lanes: vec![lane],
        };
        let receive = Receive {
            nonce: batch << 8,
            messages_max: BATCH.into(),
            visibility_seconds: None,
            in_flight_max: MESSAGES,
        };
        for operation in [Operation::Send(send), Operation::Receive(receive)] {
            machine.apply(Command::Messages(MessageCommand::on(queue.queue_id(), operation)));
        }
    }
    let in_flight = machine.messages().counts(queue.queue_id()).in_flight;
    let each = (resident_bytes()? - before) / in_flight;
    Ok(writeln!(
        std::io::stdout(),
        "{in_flight} messages in flight, {each} resident bytes each"
    )?)
}
