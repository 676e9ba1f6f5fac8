//! Peeking at a lane whose labels disagree with its offsets.

use laneway_core::messages::{Operation, SendBatch, SendItem, SendLane};
use laneway_storage::codec::Envelope;

use super::*;
use crate::messages::leader::Apply;
use crate::messages::payloads::write_block;

#[tokio::test(start_paused = true)]
async fn peek_lists_a_lane_whole_and_in_order_when_sends_overtook_each_other() {
    let fixture = Fixture::start().await;
    let queue = fixture.api().queue(&QueueRef::new("", "q")).await.unwrap();
    let (now, mut blob) = (fixture.clock.wall_us(), Vec::new());
    let block = write_block(&mut blob, |blob| {
        for n in 0..300 {
            let label = send_order::label(WallTime(now - n * 37 % 101), 0);
            Envelope::default().push_frame_with_id(blob, &label, b"");
        }
    });
    let lane = SendLane {
        slot: queue.home_slot(),
        group: String::new(),
        items: vec![SendItem::default(); 300],
        block,
    };
    let send = Operation::Send(SendBatch {
        version: queue.version,
        idempotency: None,
        lanes: vec![lane],
    });
    fixture
        .api()
        .apply_at(queue.home_slot(), Apply::new(&queue, None, send).with_blob(blob))
        .await
        .unwrap();
    let (mut page, mut seen) = (
        PageRequest {
            limit: 7,
            cursor: None,
        },
        Vec::new(),
    );
    loop {
        let found = fixture.api().inspect(&queue, None, &page).await.unwrap();
        seen.extend(found.items.iter().map(|(_, peeked)| peeked.message.seq));
        page.cursor = found.next_cursor;
        if page.cursor.is_none() {
            break;
        }
    }
    assert_eq!(seen, Vec::from_iter(0..300));
    fixture.node.shutdown().await;
}
