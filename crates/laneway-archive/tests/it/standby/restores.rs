//! Restores and first loads from a store that is damaged, down or slow.

use std::sync::Arc;
use std::time::Duration;

use laneway_archive::restore::restore;
use laneway_archive::{ArchiveSettings, Archiver, Error, Fault, MemoryStore, Operation, Store};
use laneway_core::time::WallTime;
use laneway_node::test_util::eventually;
use laneway_storage::vfs::SimVfs;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::UNFENCED;
use super::site::{INTERVAL, Source, applied, chain, follow, process, promotion, rounds_of, serve, target};
use crate::writer::names;

/// Archives three bases and three rounds. Returns the time of the newest point.
async fn three_bases(store: &MemoryStore) -> WallTime {
    let mut source = Source::start(store, target(&SimVfs::new())).await;
    for bases in 1..=2 {
        source.push(bases - 1..bases).await;
        let mut settings = ArchiveSettings::new("file:///unused");
        (settings.interval, settings.base_every) = (INTERVAL, INTERVAL * 5);
        source.archiver = Archiver::start(source.node.clone(), chain(store), &settings, false).await;
        let has_next = async || {
            let ranges = chain(store).index().await.unwrap().ranges();
            (ranges[0].bases.len() as u64 > bases).then_some(())
        };
        eventually(has_next).await;
    }
    source.push(2..3).await;
    drop(source.archiver);
    chain(store).plan(None).await.unwrap().time
}

async fn damage(store: &MemoryStore, name: &str) {
    let mut object = store.get(name).await.unwrap().unwrap().to_vec();
    object[20] ^= 1;
    store.delete(name).await.unwrap();
    store.create(name, object.into()).await.unwrap();
}

#[test]
fn older_base_stands_in_for_damaged_and_missing_ones() {
    process(async {
        let store = MemoryStore::default();
        let newest = three_bases(&store).await;
        let bases = names(&store, "bases/").await;
        assert_eq!(bases.len(), 3);
        damage(&store, &bases[2]).await;
        store.delete(&bases[1]).await.unwrap();

        let [restored, followed] = [SimVfs::new(), SimVfs::new()];
        let outcome = restore(&chain(&store), target(&restored), None).await;
        assert_eq!(outcome.unwrap().at, newest);
        let (standby, running) = follow(&store, target(&followed)).await;
        applied(&standby, newest).await;
        standby.promote(promotion(UNFENCED)).await.unwrap();
        running.await.unwrap().unwrap();
        for disk in [restored, followed] {
            assert_eq!(rounds_of(&serve(target(&disk)).await).await, 3);
        }

        let plan = chain(&store).plan(None).await.unwrap();
        let Err(Error::Incomplete { cause, last_good }) = chain(&store).verify(&plan).await else {
            panic!("the damage is not reported");
        };
        assert!(cause.to_string().contains(&bases[2]), "{cause}");
        assert_eq!(last_good, Some(newest));

        damage(&store, &bases[0]).await;
        let error = restore(&chain(&store), target(&SimVfs::new()), None).await;
        let error = error.unwrap_err().to_string();
        assert!(error.ends_with("there is no good point before it"), "{error}");
    });
}

#[test]
fn older_base_does_not_hide_a_missing_point() {
    process(async {
        let store = MemoryStore::default();
        three_bases(&store).await;
        for base in &names(&store, "bases/").await[1..] {
            damage(&store, base).await;
        }
        let lost = names(&store, "points/").await.remove(1);
        store.delete(&lost).await.unwrap();
        let error = restore(&chain(&store), target(&SimVfs::new()), None).await;
        let error = error.unwrap_err().to_string();
        assert!(
            error.contains(&lost) && error.contains("the last good point is"),
            "{error}"
        );
    });
}

/// Refuses every request for `outage`, from the first read of a name with this prefix. Returns the reads that
/// succeed.
fn fail_from(store: &MemoryStore, prefix: &'static str, outage: Duration) -> Arc<Mutex<Vec<String>>> {
    let (reads, mut began) = (Arc::<Mutex<Vec<String>>>::default(), None);
    let noted = Arc::clone(&reads);
    store.set_faults(move |operation, name| {
        if name.starts_with(prefix) {
            began.get_or_insert_with(Instant::now);
        }
        if began.is_some_and(|began| began.elapsed() < outage) {
            return Some(Fault::Refused);
        }
        if operation == Operation::Get && !name.starts_with("chain/") {
            noted.lock().push(name.to_owned());
        }
        None
    });
    reads
}

#[test]
fn restore_waits_minutes_for_the_store_and_keeps_its_progress() {
    process(async {
        let store = MemoryStore::default();
        let source = Source::start(&store, target(&SimVfs::new())).await;
        source.push(0..2).await;
        drop(source.archiver);
        source.node.shutdown().await;
        for prefix in ["bases/", "points/"] {
            let (disk, reads) = (SimVfs::new(), fail_from(&store, prefix, Duration::from_mins(5)));
            restore(&chain(&store), target(&disk), None).await.unwrap();
            let mut reads = reads.lock().clone();
            reads.sort();
            assert!(reads.windows(2).all(|pair| pair[0] != pair[1]), "{reads:?}");
            let node = serve(target(&disk)).await;
            assert_eq!(rounds_of(&node).await, 2);
            node.shutdown().await;
        }

        // A store that never responded is more likely a wrong setting.
        for (prefix, minutes) in [("", 0), ("bases/", 10)] {
            fail_from(&store, prefix, Duration::MAX);
            let started = Instant::now();
            let error = restore(&chain(&store), target(&SimVfs::new()), None).await;
            assert!(error.unwrap_err().to_string().contains("injected fault"));
            assert_eq!(started.elapsed().as_secs() / 60, minutes);
        }
    });
}

#[test]
fn points_are_downloaded_ahead_within_the_memory_limit() {
    const LATENCY: Duration = Duration::from_secs(1);
    process(async {
        let store = MemoryStore::default();
        let source = Source::start(&store, target(&SimVfs::new())).await;
        for round in 0..40 {
            source.push(round..round + 1).await;
        }
        drop(source.archiver);
        sleep(INTERVAL).await;
        store.set_faults(|_, name| name.starts_with("points/").then_some(Fault::Slow(LATENCY)));
        // A point has over 8 KB, and a sixteenth of the memory is for reading ahead.
        for (memory, round_trips) in [(u64::MAX, 1..5), (16 * 5 * 8000, 8..25)] {
            let (disk, started) = (SimVfs::new(), Instant::now());
            let chain = chain(&store).with_memory_limit(memory);
            restore(&chain, target(&disk), None).await.unwrap();
            let taken = started.elapsed().as_secs();
            assert!(
                round_trips.contains(&taken),
                "{taken} round trips with {memory} bytes"
            );
            assert_eq!(rounds_of(&serve(target(&disk)).await).await, 40);
        }
    });
}
