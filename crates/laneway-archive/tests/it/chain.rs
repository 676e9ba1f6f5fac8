//! Records, restore plans, the fence and retention.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use laneway_archive::{Appended, Body, Chain, Error, Fault, MemoryStore, Operation, Store, format_time};
use laneway_core::time::WallTime;

use crate::writer::{
    Writer, assert_listed_times_restore, at, indexes_at, names, on_every_store, ranges, restore,
};

fn in_memory() -> (MemoryStore, Writer) {
    let store = MemoryStore::default();
    let writer = Writer::new(Chain::new(Arc::new(store.clone()), None), 1);
    (store, writer)
}

#[tokio::test]
async fn each_time_restores_its_point_and_gaps_name_the_nearest() {
    on_every_store(async |store| {
        let chain = Chain::new(store, None);
        let mut writer = Writer::new(chain.clone(), 1);
        chain.probe().await.unwrap();
        let base = writer.upload_base(15).await.unwrap();
        writer.points([10, 20, 30]).await.unwrap();
        assert_eq!(chain.plan(None).await, Err(Error::Empty));
        writer.win(15, base).await.unwrap();
        writer.points([40]).await.unwrap();
        // A point that is older than the base, and recorded after it.
        writer.base(55).await.unwrap();
        assert_eq!(ranges(&chain).await, [(at(15), at(55))]);
        writer.points([50, 60]).await.unwrap();
        writer.restart_at(100);
        writer.base(100).await.unwrap();
        writer.points([110]).await.unwrap();

        assert_eq!(ranges(&chain).await, [(at(15), at(60)), (at(100), at(110))]);
        let cases = [
            (15, 15),
            (19, 15),
            (20, 20),
            (39, 30),
            (40, 40),
            (54, 50),
            (59, 55),
            (60, 60),
            (105, 100),
        ];
        for (asked, point) in cases {
            assert_eq!(
                restore(&chain, Some(at(asked))).await,
                Ok((at(point), indexes_at(point)))
            );
        }
        assert_eq!(restore(&chain, None).await, Ok((at(110), indexes_at(110))));
        for (asked, before, after) in [
            (14, None, Some(15)),
            (61, Some(60), Some(100)),
            (111, Some(110), None),
        ] {
            let (before, after, at) = (before.map(at), after.map(at), at(asked));
            assert_eq!(
                chain.plan(Some(at)).await,
                Err(Error::NotRestorable { at, before, after })
            );
        }
        let plan = chain.plan(Some(at(40))).await.unwrap();
        let verified = chain.verify(&plan).await.unwrap();
        assert_eq!((verified.points, verified.entries, verified.objects), (3, 64, 4));

        let mut points = chain.points(chain.plan(Some(at(60))).await.unwrap().start);
        assert_eq!(
            points.next(writer.head.number()).await.unwrap().unwrap().0.time,
            at(60)
        );
        assert_eq!(
            points.next(writer.head.number()).await,
            Err(Error::Gap { number: 10 })
        );
    })
    .await;
}

#[tokio::test]
async fn stale_writer_cannot_reuse_a_deleted_number_and_learns_of_its_promotion() {
    on_every_store(async |store| {
        let chain = Chain::new(Arc::clone(&store), None);
        let mut old = Writer::new(chain.clone(), 1);
        old.base(0).await.unwrap();
        old.points([10]).await.unwrap();
        let mut hung = old.clone();
        old.points([20]).await.unwrap();
        let mut hung_later = old.clone();
        old.points([30]).await.unwrap();
        let second = old.promote(2, 40).await.unwrap();
        let mut third = second.promote(3, 50).await.unwrap();
        third.points([60]).await.unwrap();
        third.retain(60, 5).await.unwrap();
        assert_eq!(ranges(&chain).await, [(at(50), at(60))]);
        let records = names(&*store, "chain/").await;
        assert_eq!(records.len(), 4, "both promotions stay");

        // The next number is free for the first two, and is the promotion's for the third.
        for writer in [&mut hung, &mut hung_later, &mut old] {
            assert_eq!(writer.point(70).await, Ok(Appended::Lost));
            let promotion = chain.promotion_ending(&writer.head, 1).await.unwrap().unwrap();
            assert_eq!((promotion.cluster, promotion.time), (2, at(40)));
            assert_eq!(
                writer.append(70, Body::Resume).await,
                Err(Error::Foreign { owner: 3 })
            );
            assert_eq!(writer.retain(1000, 1).await, Err(Error::Foreign { owner: 3 }));
        }
        assert_eq!(names(&*store, "chain/").await, records);
        assert_eq!(chain.promotion_ending(&old.head, 9).await, Ok(None));
    })
    .await;
}

#[tokio::test]
async fn one_of_two_promotions_wins_and_ends_a_hand_over() {
    let (_, mut old) = in_memory();
    old.base(0).await.unwrap();
    for (body, handed_over) in [
        (Body::HandOver, true),
        (Body::Resume, false),
        (Body::HandOver, true),
    ] {
        old.win(1, body).await.unwrap();
        assert_eq!(old.chain.head().await.unwrap().handed_over(), handed_over);
    }
    let mut loser = Writer {
        cluster: 3,
        ..old.clone()
    };
    let winner = old.promote(2, 5).await.unwrap();
    assert!(!winner.head.handed_over());
    assert_eq!(
        loser.append(5, Body::Promotion { ends: 1 }).await,
        Ok(Appended::Lost)
    );
    assert_eq!(loser.head.owner(), Some(2));
    assert_eq!(old.append(6, Body::Resume).await, Ok(Appended::Lost));
}

#[tokio::test(start_paused = true)]
async fn lost_and_late_responses_yield_one_record() {
    let (store, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    store.set_faults(|operation, _| (operation == Operation::Create).then_some(Fault::LostResponse));
    let failed = writer.point(10).await;
    assert!(matches!(failed, Err(Error::Store(_))), "data is not read back");
    let on_records = |fault| {
        move |operation, name: &str| {
            (operation == Operation::Create && name.starts_with("chain/")).then_some(fault)
        }
    };
    store.set_faults(on_records(Fault::LostResponse));
    assert_eq!(writer.point(10).await, Ok(Appended::Won));
    store.set_faults(on_records(Fault::Late(Duration::from_secs(5))));
    assert!(matches!(writer.point(20).await, Err(Error::Store(_))));
    store.set_faults(|_, _| None);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(writer.point(30).await, Ok(Appended::Lost));
    assert_eq!(writer.head.point().unwrap().1.to, indexes_at(20));
    assert!(
        matches!(writer.point(30).await, Err(Error::Invalid(_))),
        "it overlaps the late point"
    );
    assert_eq!(restore(&writer.chain, None).await, Ok((at(20), indexes_at(20))));
}

#[tokio::test]
async fn writer_notices_an_emptied_store() {
    let (store, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    for name in names(&store, "").await {
        store.delete(&name).await.unwrap();
    }
    assert_eq!(writer.point(10).await, Ok(Appended::Lost));
    assert_eq!(writer.head.number(), 0);
}

#[tokio::test]
async fn times_keep_their_order_when_the_clock_steps_back() {
    let (_, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    writer.points([100]).await.unwrap();
    let point = writer.upload_point(110).await.unwrap();
    writer.win(50, Body::Point(point)).await.unwrap();
    let base = writer.upload_base(120).await.unwrap();
    writer.win(60, base).await.unwrap();
    for (ms, state) in [(0, 100), (1, 110), (2, 120)] {
        let time = WallTime(at(100).0 + ms * 1000);
        assert_eq!(
            restore(&writer.chain, Some(time)).await,
            Ok((time, indexes_at(state)))
        );
    }
}

#[tokio::test]
async fn any_lost_or_damaged_object_is_reported_with_a_point_that_restores() {
    let (store, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    writer.points([10, 20, 30, 40, 50, 60, 70]).await.unwrap();
    let chain = writer.chain;
    let verify = async |time| chain.verify(&chain.plan(time).await?).await;
    for (place, name) in names(&store, "").await.into_iter().enumerate() {
        let object = store.get(&name).await.unwrap().unwrap();
        let mut flipped = object.to_vec();
        flipped[object.len() / 2] ^= 1;
        for replacement in [None, Some(flipped.into()), Some(object.slice(..object.len() - 1))] {
            // Nothing can tell that the newest record existed.
            if place == 1 && replacement.is_none() {
                continue;
            }
            store.delete(&name).await.unwrap();
            if let Some(replacement) = replacement {
                store.create(&name, replacement).await.unwrap();
            }
            let error = verify(None).await.unwrap_err();
            let Error::Incomplete { last_good, .. } = error else {
                panic!("{name}: {error}")
            };
            assert!(error.to_string().contains(&name), "{name}: {error}");
            let is_base = name.starts_with("bases/") || name.ends_with("/998");
            assert_eq!(last_good.is_none(), is_base, "{name}: {error}");
            if let Some(time) = last_good {
                assert!(error.to_string().ends_with(&format_time(time)));
                assert_eq!(restore(&chain, Some(time)).await.unwrap().0, time);
                assert!(verify(Some(time.plus_seconds(10))).await.is_err(), "{name}");
            }
        }
        store.delete(&name).await.unwrap();
        store.create(&name, object).await.unwrap();
    }
    assert_eq!(verify(None).await.unwrap().points, 7);
}

#[tokio::test]
async fn retention_goes_on_once_a_damaged_base_is_no_longer_needed() {
    let (store, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    let record = names(&store, "chain/").await.remove(0);
    store.delete(&record).await.unwrap();
    store.create(&record, "damaged".into()).await.unwrap();
    writer.points([10, 20]).await.unwrap();
    assert!(writer.retain(20, 1).await.is_err());
    writer.base(25).await.unwrap();
    writer.points([30, 40]).await.unwrap();
    writer.retain(40, 1).await.unwrap();
    assert_eq!(writer.chain.index().await.unwrap().fault(), None);
    assert_eq!(ranges(&writer.chain).await, [(at(25), at(40))]);
}

#[tokio::test]
async fn verify_finds_a_missing_index() {
    let (_, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    let mut point = writer.upload_point(10).await.unwrap();
    point.to[0] += 1;
    writer.win(10, Body::Point(point)).await.unwrap();
    let plan = writer.chain.plan(None).await.unwrap();
    let error = writer.chain.verify(&plan).await.unwrap_err().to_string();
    assert!(error.contains("index 21 of partition 0 is missing"), "{error}");
}

#[tokio::test]
async fn retention_keeps_its_window_and_uploads_in_progress() {
    let (store, mut writer) = in_memory();
    let foreign = Writer::new(writer.chain.clone(), 9);
    foreign.upload_base(0).await.unwrap();
    foreign.upload_point(5).await.unwrap();
    let foreign_objects = names(&store, "").await;
    let mut follower = None;
    for start in [0, 1000, 2000] {
        writer.base(start).await.unwrap();
        writer
            .points((1..=10).map(|step| start + step * 100))
            .await
            .unwrap();
        follower.get_or_insert(writer.chain.plan(None).await.unwrap().start);
    }
    let (base, point) = (
        writer.upload_base(3000).await.unwrap(),
        writer.upload_point(3100).await.unwrap(),
    );
    writer.retain(3000, 1001).await.unwrap();
    assert_eq!(ranges(&writer.chain).await, [(at(1000), at(3000))]);
    // The newest base and its points outlast any `retain`.
    writer.retain(1_000_000, 1).await.unwrap();
    assert_eq!(ranges(&writer.chain).await, [(at(2000), at(3000))]);
    let overtaken = writer
        .chain
        .points(follower.unwrap())
        .next(writer.head.number())
        .await;
    assert!(matches!(overtaken, Err(Error::Missing { .. })));
    writer.win(3100, Body::Point(point)).await.unwrap();
    writer.shipped = indexes_at(3100);
    writer.win(3000, base).await.unwrap();
    assert_listed_times_restore(&writer.chain, &writer.history).await;

    let before = names(&store, "").await;
    let (base, point) = (
        writer.upload_base(3100).await.unwrap(),
        writer.upload_point(3200).await.unwrap(),
    );
    let mut abandoned = names(&store, "").await;
    abandoned.retain(|name| !before.contains(name));
    writer.points((4..14).map(|step| step * 1000)).await.unwrap();
    writer.retain(13_000, 100_000).await.unwrap();
    let left = names(&store, "").await;
    assert!(abandoned.len() == 2 && abandoned.iter().all(|name| !left.contains(name)));
    assert!(foreign_objects.iter().all(|name| left.contains(name)));
    for late in [base, Body::Point(point)] {
        let error = writer.append(13_001, late).await.unwrap_err();
        assert!(error.to_string().contains("took too long"), "{error}");
    }
    assert_listed_times_restore(&writer.chain, &writer.history).await;
}

#[tokio::test]
async fn requests_do_not_grow_with_the_number_of_points() {
    let (store, mut writer) = in_memory();
    writer.base(0).await.unwrap();
    writer.points(1..=2000).await.unwrap();
    let base = writer.upload_base(1500).await.unwrap();
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    store.set_faults(move |_, _| {
        counter.fetch_add(1, Ordering::Relaxed);
        None
    });
    let used = || requests.swap(0, Ordering::Relaxed);
    writer.win(1500, base).await.unwrap();
    assert!(used() <= 16);
    assert_eq!(ranges(&writer.chain).await, [(at(0), at(2000))]);
    assert!(used() <= 6);
    assert_eq!(writer.chain.plan(Some(at(777))).await.unwrap().time, at(777));
    assert!(used() <= 20);
    assert!(!writer.chain.refresh(&mut writer.head).await.unwrap());
    assert_eq!(used(), 1);

    for _ in 0..2 {
        writer.retain(2000, 1).await.unwrap();
    }
    assert_eq!(names(&store, "chain/").await.len(), 502);
    assert!(names(&store, "points/").await.len() <= 510);
}
