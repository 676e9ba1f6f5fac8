//! A stand-in for a cluster with one partition, and the stores to test it on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_archive::{
    Appended, ArchiveSettings, Base, Body, Chain, Error, Head, MemoryStore, Point, Retention, RetryingStore,
    Store,
};
use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use laneway_rig::Minio;
use laneway_storage::backup::{BackupEncoder, BackupHeader, Record};
use laneway_storage::checkpoint::MANIFEST_NAME;
use laneway_storage::snapshot::{SnapshotFile, SnapshotOffer};
use laneway_storage::wal::WalEntry;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const GROUPS: [PartitionId; 2] = [PartitionId(0), PartitionId::CATALOG];

/// The indexes at each time that a writer offered as a point or base.
pub(crate) type History = Arc<Mutex<BTreeMap<WallTime, Vec<u64>>>>;

pub(crate) fn at(seconds: u64) -> WallTime {
    WallTime(1_798_761_600_000_000).plus_seconds(seconds)
}

pub(crate) fn entry(index: u64) -> WalEntry {
    WalEntry {
        index,
        term: 1,
        leader: 2,
        kind: 1,
        body: format!("entry {index}").into(),
    }
}

pub(crate) fn s3_settings(minio: &Minio, endpoint: String, prefix: &str) -> ArchiveSettings {
    ArchiveSettings {
        endpoint: Some(endpoint),
        region: Some("us-east-1".to_owned()),
        credentials_file: Some(minio.credentials_file()),
        ..ArchiveSettings::new(format!("s3://{}/{prefix}", Minio::BUCKET))
    }
}

/// Runs the test on an empty store of each kind.
pub(crate) async fn on_every_store(test: impl AsyncFn(Arc<dyn Store>)) {
    println!("in memory");
    test(Arc::new(MemoryStore::default())).await;
    println!("in a directory");
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}/with%20space", dir.path().display());
    test(ArchiveSettings::new(url).store().unwrap()).await;
    if let Some(minio) = Minio::start().unwrap() {
        println!("in MinIO");
        let settings = s3_settings(&minio, minio.endpoint(), "prod/a b+ü&=");
        test(Arc::new(RetryingStore(settings.store().unwrap()))).await;
    }
}

pub(crate) async fn names(store: &dyn Store, prefix: &str) -> Vec<String> {
    store.list(prefix, "", 100_000).await.unwrap()
}

#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) chain: Chain,
    pub(crate) head: Head,
    pub(crate) cluster: u64,
    pub(crate) series: u64,
    /// Where the next point starts.
    pub(crate) shipped: Vec<u64>,
    pub(crate) history: History,
}

impl Writer {
    pub(crate) fn new(chain: Chain, cluster: u64) -> Self {
        Self {
            chain,
            head: Head::default(),
            cluster,
            series: rand::random(),
            shipped: indexes_at(0),
            history: History::default(),
        }
    }

    /// Starts another series, as after a broken chain.
    pub(crate) fn restart_at(&mut self, seconds: u64) {
        (self.series, self.shipped) = (rand::random(), indexes_at(seconds));
    }

    pub(crate) async fn append(&mut self, seconds: u64, body: Body) -> Result<Appended, Error> {
        self.chain
            .append(&mut self.head, self.cluster, at(seconds), body)
            .await
    }

    pub(crate) async fn upload_point(&self, seconds: u64) -> Result<Point, Error> {
        let (from, to) = (self.shipped.clone(), indexes_at(seconds));
        let mut writer = self.chain.point_writer(&self.head, self.cluster);
        for (slot, group) in GROUPS.into_iter().enumerate() {
            writer
                .write_entries(group, (from[slot] + 1..=to[slot]).map(entry).collect())
                .await?;
        }
        self.history.lock().insert(at(seconds), to.clone());
        Ok(Point {
            series: self.series,
            from,
            to,
            data: writer.finish().await?,
            interval_ms: 10_000,
            note: String::new(),
        })
    }

    pub(crate) async fn point(&mut self, seconds: u64) -> Result<Appended, Error> {
        let point = self.upload_point(seconds).await?;
        let appended = self.append(seconds, Body::Point(point)).await?;
        if appended == Appended::Won {
            self.shipped = indexes_at(seconds);
        }
        Ok(appended)
    }

    pub(crate) async fn points(&mut self, times: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        for seconds in times {
            assert_eq!(self.point(seconds).await?, Appended::Won);
        }
        Ok(())
    }

    pub(crate) async fn upload_base(&self, seconds: u64) -> Result<Body, Error> {
        let indexes = indexes_at(seconds);
        let mut writer = self.chain.base_writer(&self.head, self.cluster, at(seconds));
        writer.write(&backup(at(seconds), &indexes)).await?;
        self.history.lock().insert(at(seconds), indexes.clone());
        Ok(Body::Base(Base {
            series: self.series,
            indexes,
            data: writer.finish().await?,
            note: String::new(),
        }))
    }

    pub(crate) async fn base(&mut self, seconds: u64) -> Result<(), Error> {
        let base = self.upload_base(seconds).await?;
        self.win(seconds, base).await
    }

    pub(crate) async fn win(&mut self, seconds: u64, body: Body) -> Result<(), Error> {
        assert_eq!(self.append(seconds, body).await?, Appended::Won);
        Ok(())
    }

    pub(crate) async fn retain(&self, now: u64, seconds: u64) -> Result<(), Error> {
        let retain = Duration::from_secs(seconds);
        Retention::new(self.chain.clone(), self.cluster, retain)
            .run(at(now))
            .await
    }

    /// A standby of this writer's archive, promoted with a first base.
    pub(crate) async fn promote(&self, cluster: u64, seconds: u64) -> Result<Self, Error> {
        let mut next = Self {
            cluster,
            head: self.chain.head().await?,
            ..self.clone()
        };
        next.restart_at(seconds);
        next.win(seconds, Body::Promotion { ends: self.cluster }).await?;
        next.base(seconds).await?;
        Ok(next)
    }
}

/// The partition gains two entries a second, and the catalog one in seven seconds.
pub(crate) fn indexes_at(seconds: u64) -> Vec<u64> {
    vec![2 * seconds, seconds / 7]
}

fn backup(created: WallTime, indexes: &[u64]) -> Vec<u8> {
    let mut records = vec![Record::Header(BackupHeader {
        cluster: "test".to_owned(),
        cluster_id: 1,
        created,
        partitions: 1,
        settings: Vec::new(),
    })];
    for (partition, &last_index) in GROUPS.into_iter().zip(indexes) {
        let content = Bytes::from_static(b"a snapshot");
        let offer = SnapshotOffer {
            id: 1,
            partition,
            applied: (last_index, 1, 2),
            files: vec![SnapshotFile {
                name: MANIFEST_NAME.to_owned(),
                bytes: content.len() as u64,
                hash: xxh3_64(&content),
            }],
        };
        let offer = offer.encode().into();
        records.extend([Record::Group { offer, last_index }, Record::Chunk(content)]);
    }
    let mut encoder = BackupEncoder::default();
    records.iter().flat_map(|record| encoder.encode(record)).collect()
}

/// Reads the base and the entries as a restore does, and returns the time and indexes that it reached.
pub(crate) async fn restore(chain: &Chain, time: Option<WallTime>) -> Result<(WallTime, Vec<u64>), Error> {
    let plan = chain.plan(time).await?;
    let (mut reader, mut base) = (chain.reader(&plan.base.data), Vec::new());
    while let Some(part) = reader.next().await? {
        base.extend_from_slice(&part);
    }
    let summary = laneway_storage::backup::verify(&base[..]).unwrap();
    let mut indexes: Vec<_> = summary.last_indexes.iter().map(|(_, index)| *index).collect();
    let mut points = chain.points(plan.start.clone());
    while let Some((_, point)) = points.next(plan.last).await? {
        let mut reader = chain.entries(&point);
        while let Some((group, entries)) = reader.next().await? {
            let index = &mut indexes[usize::from(group == PartitionId::CATALOG)];
            for read in entries {
                if read.index > *index {
                    *index += 1;
                    assert_eq!(read, entry(*index));
                }
            }
        }
    }
    Ok((plan.time, indexes))
}

pub(crate) async fn ranges(chain: &Chain) -> Vec<(WallTime, WallTime)> {
    let ranges = chain.index().await.unwrap().ranges();
    ranges.iter().map(|range| (range.from, range.to)).collect()
}

/// Restores each base, and the last point before the next base or the range's end. Together they read every
/// listed object.
pub(crate) async fn assert_listed_times_restore(chain: &Chain, history: &History) {
    let index = chain.index().await.unwrap();
    assert_eq!(index.fault(), None);
    for range in index.ranges() {
        let before_bases = range.bases[1..].iter().map(|(time, _)| WallTime(time.0 - 1));
        let bases = range.bases.iter().map(|(time, _)| *time);
        for time in before_bases.chain(bases).chain([range.to]) {
            let (reached, indexes) = restore(chain, Some(time)).await.unwrap();
            assert!((range.from..=time).contains(&reached));
            assert!(reached == time || time < range.to);
            assert_eq!(Some(&indexes), history.lock().get(&reached));
        }
    }
}
