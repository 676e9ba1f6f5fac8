//! Restores and standbys that follow a real node through an archive in memory.

mod outages;
mod payloads;
mod restores;
mod rotation;
mod site;
mod succession;

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use laneway_archive::restore::restore;
use laneway_archive::standby::{Ended, Standby};
use laneway_archive::{Appended, Body, Fault, MemoryStore, Operation, Point, parse_time};
use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use laneway_node::access::MasterKey;
use laneway_node::follower::{Progress, WalEntry};
use laneway_node::test_util::{eventually, grow};
use laneway_node::{ConfigureRequest, EncryptionKey, Node};
use laneway_storage::backup::BackupHeader;
use laneway_storage::codec;
use laneway_storage::vfs::{Crash, SimVfs, Vfs};
use laneway_wire::archive::StandbyState;
use tokio::time::sleep;

use self::site::{
    INTERVAL, Source, applied, chain, fails_with, follow, process, promotion, rounds_of, serve, target,
};

const FORCE: &str = r#"{"force":true}"#;
const UNFENCED: &str = r#"{"force":true,"withoutFence":true}"#;

fn unreachable_store() -> MemoryStore {
    let store = MemoryStore::default();
    store.set_faults(|_, _| Some(Fault::Refused));
    store
}

#[test]
fn power_loss_while_following_or_promoting_leaves_a_whole_point() {
    let (store, loaded) = (MemoryStore::default(), SimVfs::new());
    // The time from which the archive holds each round.
    let times = process(async {
        let source = Source::start(&store, target(&SimVfs::new())).await;
        let mut times = vec![source.push(0..1).await];
        let (standby, running) = follow(&store, target(&loaded)).await;
        applied(&standby, times[0]).await;
        standby.stop().await;
        assert_eq!(running.await.unwrap().unwrap(), Ended::Stopped);
        for round in 1..4 {
            times.push(source.push(round..round + 1).await);
        }
        times
    });
    let mut seen = [false; 4];
    for step in (0..).step_by(laneway_rig::cases(4, 1)) {
        let disk = loaded.fork();
        disk.power_off_at(disk.operations() + step);
        let is_promoted = process(async {
            let Ok(Some((standby, runner))) = Standby::open(chain(&store), target(&disk), INTERVAL).await
            else {
                return false;
            };
            tokio::select! {
                (ended, _) = async { tokio::join!(runner.run(), standby.promote(promotion(UNFENCED))) } => ended.is_ok(),
                () = eventually(async || disk.is_off().then_some(())) => false,
            }
        });
        disk.crash(if step % 3 == 0 {
            Crash::Process
        } else {
            Crash::Torn { seed: step }
        });
        let (rounds, point) = process(async {
            let mut point = None;
            if let Some((standby, runner)) =
                Standby::open(chain(&unreachable_store()), target(&disk), INTERVAL)
                    .await
                    .unwrap()
            {
                assert!(!is_promoted, "step {step}");
                let (ended, response) = tokio::join!(runner.run(), standby.promote(promotion(UNFENCED)));
                assert_eq!(ended.unwrap(), Ended::Promoted);
                point = Some(parse_time(&response.unwrap().last_point_at.unwrap()).unwrap());
            }
            (rounds_of(&serve(target(&disk)).await).await, point)
        });
        let expected = times
            .iter()
            .filter(|time| point.is_none_or(|point| **time <= point))
            .count();
        assert_eq!(rounds, expected as u64, "step {step}");
        seen[expected - 1] = true;
        if is_promoted {
            break;
        }
    }
    assert_eq!(seen, [true; 4]);
}

#[test]
fn restore_purges_its_log_as_it_goes_and_a_failed_one_leaves_no_data() {
    process(async {
        let (store, disk) = (MemoryStore::default(), SimVfs::new());
        let source = Source::start(&store, target(&SimVfs::new())).await;
        for first in (0..160).step_by(5) {
            source.push(first..first + 5).await;
        }
        drop(source.archiver);

        disk.set_disk_bytes(Some(1 << 20));
        let full = restore(&chain(&store), target(&disk), None)
            .await
            .unwrap_err()
            .to_string();
        assert!(full.contains("the last good point is"), "{full}");
        assert!(
            disk.list(Path::new("/data"))
                .unwrap()
                .iter()
                .all(|name| name == "lock")
        );

        disk.set_disk_bytes(None);
        restore(&chain(&store), target(&disk), None).await.unwrap();
        // The payloads would fill 20 segments.
        let segments = disk.list(Path::new("/data/wal")).unwrap();
        assert!(segments.len() < 12, "{segments:?}");
        assert_eq!(rounds_of(&serve(target(&disk)).await).await, 160);
    });
}

/// The write is stored, but its response is lost, and every later request is refused.
fn fail_after_next_write(store: &MemoryStore) {
    let mut is_written = false;
    store.set_faults(move |operation, _| match operation {
        _ if is_written => Some(Fault::Refused),
        Operation::Create => {
            is_written = true;
            Some(Fault::LostResponse)
        }
        _ => None,
    });
}

#[test]
fn repeated_promotion_still_reports_the_hand_over() {
    process(async {
        let store = MemoryStore::default();
        let source = Source::start(&store, target(&SimVfs::new())).await;
        let own = store.handle();
        let (standby, _running) = follow(&own, target(&SimVfs::new())).await;
        applied(&standby, source.push(0..2).await).await;
        source.node.archive().hand_over().await.unwrap();
        fail_after_next_write(&own);
        let interrupted = standby.promote(promotion("{}")).await.unwrap_err();
        assert_eq!(interrupted.code, "archive_unreachable");
        own.set_faults(|_, _| None);
        assert!(standby.promote(promotion("{}")).await.unwrap().handed_over);
    });
}

#[test]
fn interrupted_promotion_is_continued_after_a_restart_and_another_standby_loses() {
    process(async {
        let (store, disk) = (MemoryStore::default(), SimVfs::new());
        let source = Source::start(&store, target(&SimVfs::new())).await;
        let own = store.handle();
        let (standby, running) = follow(&own, target(&disk)).await;
        let (other, _running) = follow(&store, target(&SimVfs::new())).await;
        let at = source.push(0..2).await;
        applied(&standby, at).await;
        applied(&other, at).await;
        assert_eq!(
            standby.promote(promotion("{}")).await.unwrap_err().code,
            "source_alive"
        );

        fail_after_next_write(&own);
        drop(source.archiver);
        assert_eq!(
            standby.promote(promotion(FORCE)).await.unwrap_err().code,
            "archive_unreachable"
        );
        assert_eq!(
            other.promote(promotion(FORCE)).await.unwrap_err().code,
            "superseded"
        );
        standby.stop().await;
        running.await.unwrap().unwrap();

        let (standby, running) = follow(&store, target(&disk)).await;
        fails_with(&standby, "promotion was interrupted").await;
        let before = chain(&store).head().await.unwrap();
        let response = standby.promote(promotion("{}")).await.unwrap();
        assert_eq!(running.await.unwrap().unwrap(), Ended::Promoted);
        assert_eq!(response.cluster_id, before.owner().map(|id| format!("{id:016x}")));
        assert_eq!(chain(&store).head().await.unwrap().number(), before.number());

        let mut promoted = target(&disk);
        promoted.seams.clock = source.clock;
        let promoted = Source::start(&store, promoted).await;
        assert_eq!(rounds_of(&promoted.node).await, 2);
        applied(&other, promoted.push(2..3).await).await;
    });
}

#[test]
fn old_state_stays_promotable_while_a_new_base_loads() {
    process(async {
        let (store, disks) = (MemoryStore::default(), [SimVfs::new(), SimVfs::new()]);
        let source = Source::start(&store, target(&SimVfs::new())).await;
        let slow = store.handle();
        let (stuck, stuck_running) = follow(&slow, target(&disks[0])).await;
        let (reloaded, running) = follow(&store, target(&disks[1])).await;
        applied(&stuck, source.push(0..1).await).await;
        slow.set_faults(|_, name| {
            name.starts_with("bases/")
                .then_some(Fault::Slow(Duration::from_secs(3600)))
        });

        grow(&source.node, 3).await;
        eventually(async || (stuck.status().state == StandbyState::Loading).then_some(())).await;
        applied(&reloaded, source.push(1..2).await).await;
        assert_eq!(disks[1].list(Path::new("/data/standby")).unwrap(), ["2"]);
        drop(source.archiver);
        sleep(INTERVAL * 4).await;

        reloaded.promote(promotion(UNFENCED)).await.unwrap();
        running.await.unwrap().unwrap();
        assert_eq!(rounds_of(&serve(target(&disks[1])).await).await, 2);

        let refused = stuck.promote(promotion("{}")).await.unwrap_err();
        assert!(refused.message.contains("a newer base is loading"), "{refused}");
        assert!(stuck.promote(promotion(FORCE)).await.unwrap().fenced);
        stuck_running.await.unwrap().unwrap();
        assert_eq!(rounds_of(&serve(target(&disks[0])).await).await, 1);
    });
}

#[test]
fn entry_of_a_newer_release_stops_a_standby_and_fails_a_restore() {
    process(async {
        let (store, disk) = (MemoryStore::default(), SimVfs::new());
        let (source, chain) = (Source::start(&store, target(&SimVfs::new())).await, chain(&store));
        source.push(0..1).await;
        drop(source.archiver);
        let (standby, running) = follow(&store, target(&disk)).await;
        let mut head = chain.head().await.unwrap();
        let (record, point) = head
            .point()
            .map(|(record, point)| (record.clone(), point.clone()))
            .unwrap();
        applied(&standby, record.time).await;

        let (mut to, mut writer) = (point.to.clone(), chain.point_writer(&head, record.cluster));
        to[0] += 1;
        let unknown = WalEntry {
            index: to[0],
            term: 99,
            leader: 1,
            kind: 1,
            body: Bytes::from(vec![0xfe; 64]),
        };
        writer.write_entries(PartitionId(0), vec![unknown]).await.unwrap();
        let data = writer.finish().await.unwrap();
        let body = Body::Point(Point {
            from: point.to.clone(),
            to,
            data,
            ..point
        });
        let appended = chain.append(&mut head, record.cluster, record.time.plus_seconds(1), body);
        assert!(matches!(appended.await, Ok(Appended::Won)));

        let status = fails_with(&standby, "newer release").await;
        assert_eq!(
            (status.state, status.applied_point),
            (StandbyState::Failing, Some(record.time))
        );
        let failed = restore(&chain, target(&SimVfs::new()), None)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            failed.contains("newer release") && failed.contains("last good point"),
            "{failed}"
        );

        sleep(INTERVAL * 4).await;
        assert_eq!(
            standby.promote(promotion("{}")).await.unwrap_err().code,
            "no_point"
        );
        standby.promote(promotion(FORCE)).await.unwrap();
        running.await.unwrap().unwrap();
        assert_eq!(rounds_of(&serve(target(&disk)).await).await, 1);
    });
}

#[test]
fn standby_checks_its_settings_and_keys() {
    process(async {
        let (store, disk, key) = (MemoryStore::default(), SimVfs::new(), EncryptionKey([1; 32]));
        let mut secured = target(&SimVfs::new());
        secured.config.encryption_keys = vec![key.clone()];
        secured.config.settings.master_key = Some(MasterKey::new([2; 32]));
        let source = Source::start(&store, secured).await;

        let (mut other_limit, mut open) = (target(&disk), target(&disk));
        other_limit.config.limits.lanes_max += 1;
        open.if_authenticated = Some("needs authentication".to_owned());
        for (wrong, why) in [
            (&other_limit, "limits.lanes_max"),
            (&open, "needs authentication"),
        ] {
            let error = follow(&store, wrong.clone()).await.1.await.unwrap().unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
            assert!(
                disk.list(Path::new("/data"))
                    .unwrap()
                    .iter()
                    .all(|name| name == "lock")
            );
        }

        let (standby, running) = follow(&store, target(&disk)).await;
        encrypt(&source.node).await;
        fails_with(&standby, "has no key").await;
        standby.set_encryption_keys(vec![EncryptionKey([3; 32])]).await;
        let at = source.push(0..1).await;
        fails_with(&standby, "is missing").await;
        applied(&standby, at).await;
        standby.set_encryption_keys(vec![key]).await;
        eventually(async || (standby.status().state == StandbyState::Following).then_some(())).await;
        standby.stop().await;
        running.await.unwrap().unwrap();

        // After a restart the checks need no archive, and a failed one keeps the data.
        let refused = Standby::open(chain(&unreachable_store()), other_limit, INTERVAL).await;
        assert!(refused.unwrap_err().to_string().contains("limits.lanes_max"));
        fails_with(&follow(&store, target(&disk)).await.0, "is missing").await;
    });
}

#[test]
fn standby_keeps_its_data_when_it_is_pointed_at_another_archive() {
    process(async {
        let (stores, disk) = ([MemoryStore::default(), MemoryStore::default()], SimVfs::new());
        let stranger = Source::start(&stores[1], target(&SimVfs::new())).await;
        let source = Source::start(&stores[0], target(&SimVfs::new())).await;
        let (standby, running) = follow(&stores[0], target(&disk)).await;
        applied(&standby, source.push(0..1).await).await;
        standby.stop().await;
        running.await.unwrap().unwrap();

        stranger.push(0..2).await;
        let (standby, running) = follow(&stores[1], target(&disk)).await;
        fails_with(&standby, "another cluster").await;
        standby.promote(promotion(FORCE)).await.unwrap_err();
        standby.promote(promotion(UNFENCED)).await.unwrap();
        running.await.unwrap().unwrap();
        assert_eq!(rounds_of(&serve(target(&disk)).await).await, 1);
    });
}

#[test]
fn progress_file_is_golden() {
    let progress = Progress {
        base: BackupHeader {
            cluster: "c".to_owned(),
            cluster_id: 1,
            created: WallTime(2),
            partitions: 1,
            settings: vec![("s".to_owned(), 3)],
        },
        base_checksum: 4,
        series: 5,
        record: 6,
        at: WallTime(7),
        last_indexes: vec![(PartitionId(0), 8), (PartitionId::CATALOG, 9)],
        keys: [10].into(),
    };
    let golden = b"\x01\x01c\x01\x02\x01\x01\x01s\x03\x04\x05\x06\x07\x02\x00\x08\xfb\xff\xff\x09\x01\x0a";
    assert_eq!(codec::encode(&progress), golden);
    assert_eq!(codec::decode(golden), Ok(progress));
}

async fn encrypt(node: &Node) {
    let patch = SettingsPatch {
        encryption_enabled: Patch::Set(true),
        ..SettingsPatch::default()
    };
    let request = ConfigureRequest {
        queue: "q".into(),
        patch,
        merge: false,
    };
    node.configure(request).await.unwrap();
}
