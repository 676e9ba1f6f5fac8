use futures_util::FutureExt;
use futures_util::future::join_all;
use rand::prelude::*;
use tokio::time::{Instant, sleep};

use super::Class::{Body, Read, Scan, Settle, Work};
use super::MemoryKind::{Connections, Deliveries, Partitions, Requests, Responses};
use super::*;

const MIB: u64 = 1 << 20;
const TOTAL: u64 = 128 * MIB;
const HOUR: Duration = Duration::from_secs(3_600);

fn try_take(account: &MemoryAccount, class: Class, size: Size) -> Option<Reservation> {
    let mut held = account.reservation(class, Requests, None);
    held.try_reserve(size).then_some(held)
}

async fn take(account: &MemoryAccount, class: Class, size: Size) -> Reservation {
    let mut held = account.reservation(class, Requests, None);
    let started = Instant::now();
    assert!(held.reserve(size, HOUR).await, "{class:?} {size:?}");
    assert!(started.elapsed() < HOUR, "nothing woke {class:?} {size:?}");
    held
}

#[tokio::test(start_paused = true)]
async fn claims_are_served_in_order_while_small_reservations_pass() {
    let account = MemoryAccount::new(TOTAL);
    let first = take(&account, Body, Size::large(8 * MIB)).await;
    let mut second = Box::pin(take(&account, Body, Size::large(60 * MIB)));
    let mut third = Box::pin(take(&account, Body, Size::large(8 * MIB)));
    assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
    assert!(try_take(&account, Body, Size::small(MIB)).is_some());
    drop(first);
    let second = second.await;
    assert!((&mut third).now_or_never().is_none());
    drop(second);
    third.await;
}

#[test]
fn overdraft_shows_in_the_metric_and_leaves_the_pool_to_others() {
    let account = MemoryAccount::new(TOTAL);
    let _work = try_take(&account, Work, Size::large(2 * TOTAL)).unwrap();
    assert_eq!(account.used_bytes(Requests), 2 * TOTAL);
    assert_eq!(account.free_bytes(Requests), TOTAL);
    assert!(try_take(&account, Work, Size::large(MIB)).is_none());
    assert!(try_take(&account, Body, Size::large(2 * TOTAL)).is_none());
    assert!(try_take(&account, Read, Size::large(2 * TOTAL)).is_some());
}

#[test]
fn full_pool_leaves_each_class_its_floor_or_one_overdraft() {
    let account = MemoryAccount::new(TOTAL);
    let _all = account.charge(Connections, TOTAL);
    account.record_sample(10 * TOTAL, TOTAL);
    let floors = [Settle, Body, Read].map(|class| (class, Size::small(account.plan().floor(class))));
    let mut held = Vec::new();
    for (class, size) in floors
        .into_iter()
        .chain([Work, Scan].map(|class| (class, Size::large(MIB))))
    {
        held.push(try_take(&account, class, size).unwrap());
        assert!(try_take(&account, class, size).is_none(), "{class:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn measured_memory_slows_only_concurrent_work_of_one_kind() {
    let account = MemoryAccount::new(TOTAL);
    account.record_sample(10 * TOTAL, TOTAL);
    let mut silent = account.reservation(Read, Deliveries, None);
    assert!(silent.try_reserve(Size::small(20 * MIB)));
    assert_eq!(account.reservation(Read, Deliveries, None).room(), 0);
    assert_eq!(account.reservation(Read, Responses, None).room(), 108 * MIB);
    assert_eq!(account.free_bytes(Partitions), TOTAL / 2);

    let _first = take(&account, Body, Size::small(20 * MIB)).await;
    let mut second = Box::pin(take(&account, Body, Size::small(MIB)));
    assert!((&mut second).now_or_never().is_none());
    account.record_sample(50 * MIB, TOTAL);
    assert_eq!(account.untracked_bytes(), 10 * MIB);
    second.await;
}

#[tokio::test(start_paused = true)]
async fn cap_wakes_a_caller_of_another_account() {
    let cap = Cap::new(MIB);
    let [mut first, mut second] =
        [TOTAL; 2].map(|total| MemoryAccount::new(total).reservation(Read, Responses, Some(&cap)));
    first.resize(Size::small(MIB));
    let mut waiting = Box::pin(second.reserve(Size::small(MIB), HOUR));
    assert_eq!((&mut waiting).now_or_never(), None);
    drop(first);
    assert_eq!(waiting.now_or_never(), Some(true));
}

#[tokio::test(start_paused = true)]
async fn headroom_delays_a_second_caller_but_never_stops_it() {
    let account = MemoryAccount::new(TOTAL);
    let started = Instant::now();
    let _first = account.reserve_headroom().await;
    assert_eq!(account.reserve_headroom().await.size().claim, 0);
    assert_eq!(started.elapsed(), HEADROOM_WAIT_MAX);
}

/// Takes some of the classes in their order, and keeps each until it ends.
async fn random_request(account: &MemoryAccount, mut random: StdRng) {
    sleep(Duration::from_millis(random.random_range(0..500))).await;
    let _socket = account.charge(Connections, random.random_range(0..MIB / 4));
    let mut held = Vec::new();
    for (class, bytes_max) in [
        (Body, 40 * MIB),
        (Work, 2 * TOTAL),
        (Scan, 16 * MIB),
        (Read, TOTAL),
    ] {
        if random.random_bool(0.6) {
            let bytes = random.random_range(MIB..bytes_max) >> random.random_range(0..6);
            let is_small = bytes < MIB && matches!(class, Body | Read);
            let size = if is_small {
                Size::small(bytes)
            } else {
                Size::large(bytes)
            };
            held.push(take(account, class, size).await);
            let claimed = account.0.queue.classes[class as usize].claimed.load(SeqCst);
            assert!(is_small || claimed <= account.plan().share(class).max(bytes));
            let reserved: u64 = Class::ALL.map(|class| account.reserved_bytes(class)).iter().sum();
            let floors = account.plan().floor(Body) + account.plan().floor(Read);
            assert!(reserved <= account.in_flight_bytes_max() + floors + MIB);
            sleep(Duration::from_millis(random.random_range(0..50))).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_caller_ends_and_the_sum_holds_under_random_arrivals_and_cancellations() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let account = MemoryAccount::new(TOTAL);
        let _stored = account.charge(Partitions, random.random_range(0..TOTAL / 2));
        let requests = (0..60).map(|at| {
            let cancel = Duration::from_millis(random.random_range(0..1_000));
            let request = random_request(&account, StdRng::seed_from_u64(random.random()));
            timeout(if at % 3 == 0 { cancel } else { 10 * HOUR }, request)
        });
        join_all(requests).await;
        assert_eq!(account.used_bytes(Requests), 0, "seed {seed}");
        assert_eq!(
            format!("{:?}", account.0.queue.classes),
            format!("{:?}", Queue::default().classes)
        );
        assert_eq!(account.0.queue.waiting.load(SeqCst), 0, "seed {seed}");
    }
}
