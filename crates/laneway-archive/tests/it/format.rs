//! The stored format, keys, times and URLs.

use std::path::Path;
use std::sync::Arc;

use laneway_archive::{
    ArchiveSettings, Body, Chain, Error, Key, MemoryStore, Store, format_time, parse_time,
};
use laneway_core::time::WallTime;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::writer::{GROUPS, Writer, at, entry, indexes_at, names, ranges, restore};

const SECRET: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const FIRST_RECORD: &str = "chain/999999999/998";

fn key(content: &str) -> Option<Key> {
    Some(Key::new(content.as_bytes()).unwrap())
}

/// Replaces an object, with a checksum that fits.
async fn forge(store: &MemoryStore, name: &str, body: &[u8]) {
    let checksum = xxh3_64_with_seed(body, xxh3_64(name.as_bytes()));
    store.delete(name).await.unwrap();
    store
        .create(name, [body, &checksum.to_le_bytes()].concat().into())
        .await
        .unwrap();
}

/// Every later release must read these archives. Never write them again.
#[tokio::test]
async fn golden_archives_stay_readable() {
    for (name, key) in [("plain-v1", None), ("encrypted-v1", key(SECRET))] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden")
            .join(name);
        let store = ArchiveSettings::new(format!("file://{}", dir.display()))
            .store()
            .unwrap();
        let chain = Chain::new(store, key);
        assert_eq!(ranges(&chain).await, [(at(0), at(10)), (at(20), at(20))]);
        assert_eq!(restore(&chain, Some(at(10))).await, Ok((at(10), indexes_at(10))));
        assert_eq!(restore(&chain, None).await, Ok((at(20), indexes_at(20))));
        for (number, body) in [
            (3, Body::HandOver),
            (4, Body::Resume),
            (5, Body::Promotion { ends: 1 }),
        ] {
            assert_eq!(chain.record(number).await.unwrap().unwrap().body, body);
        }
    }
}

#[tokio::test]
async fn each_mistake_with_a_key_has_its_own_error() {
    let (plain, encrypted) = (MemoryStore::default(), MemoryStore::default());
    let open = |store: &MemoryStore, key| Chain::new(Arc::new(store.clone()), key);
    Writer::new(open(&plain, None), 1).base(0).await.unwrap();
    Writer::new(open(&encrypted, key(SECRET)), 1)
        .base(0)
        .await
        .unwrap();
    let name = || FIRST_RECORD.to_owned();
    for (chain, error) in [
        (open(&encrypted, None), Error::KeyNeeded { name: name() }),
        (
            open(&encrypted, key(&"x".repeat(32))),
            Error::WrongKey { name: name() },
        ),
        (open(&plain, key(SECRET)), Error::NotEncrypted { name: name() }),
    ] {
        assert_eq!(chain.plan(None).await, Err(error.clone()));
        assert_eq!(chain.head().await.unwrap_err(), error);
    }
    let chain = open(&encrypted, key(&format!("\u{feff}{SECRET}\r\n")));
    assert_eq!(restore(&chain, None).await, Ok((at(0), indexes_at(0))));
    assert!(Key::new(b"too short\n").is_err());

    let data = names(&encrypted, "bases/").await.remove(0);
    let record = encrypted.get(FIRST_RECORD).await.unwrap().unwrap();
    forge(&encrypted, &data, &record[..record.len() - 8]).await;
    let error = restore(&chain, None).await.unwrap_err().to_string();
    assert!(error.contains("changed after its encryption"), "{error}");
}

#[tokio::test]
async fn newer_and_oversized_objects_are_rejected() {
    let store = MemoryStore::default();
    let chain = Chain::new(Arc::new(store.clone()), None);
    let plain = |content: &[u8]| [b"LWar\x01\x00", &zstd::bulk::compress(content, 1).unwrap()[..]].concat();
    for (body, expected) in [
        (b"LWar\x02 anything".to_vec(), "too new"),
        (plain(br#"{"number":1,"body":"unknown"}"#), "too new"),
        (plain(&vec![0; (16 << 20) + 1]), "its size is invalid"),
        (b"<html>".to_vec(), "not an object of an archive"),
    ] {
        forge(&store, FIRST_RECORD, &body).await;
        let error = chain.head().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn entry_larger_than_an_object_round_trips() {
    let store = MemoryStore::default();
    let writer = Writer::new(Chain::new(Arc::new(store.clone()), None), 1);
    let mut point = writer.upload_point(0).await.unwrap();
    let mut entries = vec![entry(1), entry(2), entry(3)];
    entries[1].body = b"0123456789abcdefg".repeat(1 << 20).into();
    let mut data = writer.chain.point_writer(&writer.head, 1);
    data.write_entries(GROUPS[0], entries.clone()).await.unwrap();
    (point.to, point.data) = (vec![3, 0], data.finish().await.unwrap());
    assert_eq!(names(&store, "points/").await.len(), 3);
    let (mut reader, mut read) = (writer.chain.entries(&point), Vec::new());
    while let Some((_, entries)) = reader.next().await.unwrap() {
        read.extend(entries);
    }
    assert!(read == entries);
}

#[test]
fn times_are_read_in_their_usual_forms() {
    for text in [
        "2027-01-01T00:00:00Z",
        "2027-01-01t00:00:00z",
        " 2027-01-01 00:00:00.000Z\r\n",
        "2027-01-01T00:00Z",
        "2027-01-01T01:30:00+01:30",
        "2026-12-31 19:00:00 -0500",
        "2027-01-01 00:00:00+00",
        "2027-01-01 00:00:00 UTC",
    ] {
        assert_eq!(parse_time(text), Ok(at(0)), "{text}");
    }
    let time = parse_time("2027-01-01T00:00:00.123456789Z").unwrap();
    assert_eq!(time, WallTime(at(0).0 + 123_456));
    assert_eq!(format_time(time), "2027-01-01T00:00:00.123Z");
    for text in [
        "",
        "now",
        "2027-01-01",
        "2027-01-01T00:00:00",
        "2027-02-30T00:00:00Z",
        "1969-01-01T00:00:00Z",
    ] {
        assert!(parse_time(text).is_err(), "{text}");
    }
}

#[test]
fn urls_name_a_bucket_or_an_absolute_path() {
    for url in [
        "s3://backups",
        "S3://backups/prod/",
        "s3://my.backups/a//b",
        "file:///mnt/prod",
    ] {
        assert_eq!(ArchiveSettings::check_url(url), Ok(()), "{url}");
    }
    for url in [
        "backups/prod",
        "https://backups/prod",
        "s3:///prod",
        "s3://id:secret@backups",
        "s3://backups/../other",
        "s3://backups/prod?region=x",
        "file://relative/path",
        "file:///",
    ] {
        assert!(ArchiveSettings::check_url(url).is_err(), "{url}");
    }
}
