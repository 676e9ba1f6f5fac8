use futures_util::FutureExt;
use laneway_core::ids::PartitionId;

use super::waiter::{RETRY_PAUSE, Ticket};
use super::*;

fn group() -> Consumer {
    Consumer::Group("g".into())
}

fn waiter(board: &Board, queues: impl IntoIterator<Item = u64>) -> Waiter<'_> {
    Waiter::new(
        board,
        Interest {
            consumer: group(),
            queues: queues.into_iter().map(QueueId).collect(),
            registration: None,
        },
    )
}

fn publish(board: &Board, queue: u64, count: usize) {
    board.publish(
        PartitionId(11),
        &ReadyKey {
            consumer: group(),
            queue: QueueId(queue),
        },
        count,
    );
}

fn take<'a>(waiter: &'a Waiter<'_>) -> Option<Ticket<'a>> {
    waiter.take(|_, _| true, |_| false)
}

fn sleep<'a>(waiter: &'a Waiter<'_>) -> impl Future<Output = ()> + 'a {
    let mut sleep = Box::pin(waiter.changed());
    assert!((&mut sleep).now_or_never().is_none());
    sleep
}

#[test]
fn only_the_ready_queue_and_partition_are_offered() {
    let board = Board::default();
    let waiter = waiter(&board, (0..2_000).map(|number| number * 2));
    publish(&board, 7, 1);
    let sleeping = sleep(&waiter);
    publish(&board, 1_234, 1);
    assert_eq!(board.lock().sleeping(), 0);
    assert!(sleeping.now_or_never().is_some());
    let ticket = take(&waiter).unwrap();
    assert_eq!(
        (ticket.queue, ticket.partition),
        (QueueId(1_234), PartitionId(11))
    );
    assert!(take(&waiter).is_none(), "the one lane is reserved");
}

#[test]
fn preferred_partition_goes_first_while_it_has_work() {
    let (board, near) = (Board::default(), PartitionId(12));
    let key = ReadyKey {
        consumer: group(),
        queue: QueueId(1),
    };
    publish(&board, 1, 30);
    board.publish(near, &key, 20);
    let waiter = waiter(&board, [1]);
    let tickets: Vec<_> = std::iter::from_fn(|| waiter.take(|_, _| true, |id| id == near)).collect();
    let partitions: Vec<_> = tickets.iter().map(|ticket| ticket.partition.0).collect();
    assert_eq!(partitions, [[12; 20].as_slice(), &[11; 30]].concat());
}

#[test]
fn wake_up_passes_on_while_work_is_left() {
    let board = Board::default();
    let [first, second, third] = [1, 1, 1].map(|queue| waiter(&board, [queue]));
    let (first_sleep, _second_sleep, _third_sleep) = (sleep(&first), sleep(&second), sleep(&third));
    publish(&board, 1, 1);
    assert_eq!(board.lock().sleeping(), 2);
    drop(first_sleep);
    drop(first);
    assert_eq!(board.lock().sleeping(), 1);
    let ticket = take(&second).unwrap();
    assert_eq!(board.lock().sleeping(), 1);
    drop(ticket);
    assert_eq!(board.lock().sleeping(), 0, "a cancelled claim frees its work");
}

#[test]
fn empty_claim_does_not_erase_a_newer_update() {
    let board = Board::default();
    publish(&board, 1, 5);
    let waiter = waiter(&board, [1]);
    let ticket = take(&waiter).unwrap();
    publish(&board, 1, 5);
    ticket.finish(false);
    take(&waiter).unwrap().finish(false);
    assert!(take(&waiter).is_none());
    drop(waiter);
    assert!(board.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn failed_claim_is_retried_after_a_pause() {
    let board = Board::default();
    publish(&board, 1, 1);
    let waiter = waiter(&board, [1]);
    take(&waiter).unwrap().fail();
    assert!(take(&waiter).is_none());
    tokio::time::advance(RETRY_PAUSE).await;
    assert!(take(&waiter).is_some());
}

#[test]
fn catalog_change_during_a_claim_ends_the_next_sleep_only() {
    let board = Board::default();
    let waiter = waiter(&board, []);
    board.lock().interrupt(|_| true);
    assert!(waiter.changed().now_or_never().is_some());
    assert!(waiter.changed().now_or_never().is_none());
}

#[test]
fn single_lanes_take_memory_only_while_someone_waits() {
    let board = Board::default();
    let key = |lane: &str| ReadyKey {
        consumer: Consumer::Lane {
            group: "g".into(),
            lane: lane.into(),
        },
        queue: QueueId(1),
    };
    let waiter = Waiter::new(&board, Interest::new([QueueId(1)], key("a").consumer));
    board.publish(PartitionId(0), &key("b"), 1);
    assert!(take(&waiter).is_none());
    board.publish(PartitionId(0), &key("a"), 1);
    assert!(take(&waiter).is_some());
    drop(waiter);
    assert!(board.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn follower_wakes_a_poll_when_its_turn_or_the_end_of_its_hold_comes() {
    let (board, place) = (Board::default(), (QueueId(1), PartitionId(0)));
    let waiter = Waiter::new(&board, Interest::new([place.0], Consumer::Messages));
    for has_turn in [true, false] {
        let sleeping = sleep(&waiter);
        let until = Instant::now() + turns::HOLD_MAX;
        assert_eq!(board.publish_held(place, 1, until), Some(until));
        assert_eq!(board.publish_held(place, 2, until + RETRY_PAUSE), Some(until));
        assert_eq!(board.lock().sleeping(), 1);
        if has_turn {
            assert_eq!(board.publish_messages(place, 2), 1);
        } else {
            tokio::time::advance(turns::HOLD_MAX).await;
            board.recheck(place);
        }
        assert_eq!(board.lock().sleeping(), 0);
        assert!(sleeping.now_or_never().is_some());
        take(&waiter).unwrap().finish(false);
    }
}
