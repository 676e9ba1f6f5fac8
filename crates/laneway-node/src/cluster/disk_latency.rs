//! Whether the disk keeps up with the log. A node whose syncs take long serves its partitions slowly, also
//! where the others have everything at once: it applies nothing that is not on its own disk.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use laneway_storage::wal::Wal;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Between two probes of the log. A disk that syncs all the time, each time within 50 ms, is waited for less
/// than half of the time.
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// Shares of waiting are those of so long a time.
const WINDOW: Duration = Duration::from_secs(2);

/// Waiting so much of the window makes a disk slow.
const SLOW_WAIT: Duration = Duration::from_secs(1);

/// Waiting less than that makes it quick again,
const QUICK_WAIT: Duration = Duration::from_millis(250);

/// after so long. Leads must not move to and fro with a disk that is ill.
const QUICK_AFTER: Duration = Duration::from_secs(10);

/// A healthy disk writes at least this fast, so a burst of large pushes does not move leaders.
const BYTES_PER_MS_MIN: u64 = 5_000;

/// What is known of the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskLatency {
    is_slow: AtomicBool,
    current_wait: Mutex<Duration>,
}

impl DiskLatency {
    /// Whether others should lead.
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// How long the write in progress has taken, beyond the time that its size explains.
    pub(super) fn current_wait(&self) -> Duration {
        *self.current_wait.lock()
    }

    /// Says so once when it becomes slow and once when it no longer is.
    fn set(&self, slow: bool) {
        if self.is_slow.swap(slow, Ordering::Relaxed) == slow {
            return;
        }
        if slow {
            tracing::warn!("the disk syncs slowly: leadership moves to nodes with faster disks");
        } else {
            tracing::info!("the disk syncs quickly again");
        }
    }

    /// Asks the log again and again when all that it was given will be durable. Ends when the log fails or is
    /// closed.
    pub(crate) async fn watch(&self, wal: &Wal) {
        let mut waits = Waits::default();
        let mut queued = wal.bytes_queued();
        loop {
            tokio::time::sleep(PROBE_EVERY).await;
            let before = std::mem::replace(&mut queued, wal.bytes_queued());
            let began = Instant::now();
            let mut counted = began;
            let (done, mut told) = oneshot::channel();
            wal.barrier(Box::new(move |result| _ = done.send(result)));
            loop {
                let answer = tokio::time::timeout(PROBE_EVERY, &mut told).await;
                // Also while a sync hangs.
                let now = Instant::now();
                // Entries queued after the probe may share its write. Those that pile up behind a write
                // explain none of its time.
                let bytes = wal.bytes_started().max(queued) - before;
                let allowance = Duration::from_millis(bytes / BYTES_PER_MS_MIN);
                self.set(waits.note((began + allowance).clamp(counted, now), now));
                counted = now;
                *self.current_wait.lock() = match answer {
                    Ok(_) => Duration::ZERO,
                    Err(_) => now.saturating_duration_since(began + allowance),
                };
                match answer {
                    Ok(Ok(Ok(()))) => break,
                    Ok(_) => return,
                    Err(_) => {}
                }
            }
        }
    }
}

/// When the log was waited for.
#[derive(Debug, Default)]
struct Waits {
    spans: VecDeque<(Instant, Instant)>,
    /// Not quick until then.
    slow_until: Option<Instant>,
}

impl Waits {
    /// The wait that began at `from` goes on or ends at `now`. Tells whether the disk is slow.
    fn note(&mut self, from: Instant, now: Instant) -> bool {
        match self.spans.back_mut() {
            Some((began, end)) if *began == from => *end = now,
            _ => self.spans.push_back((from, now)),
        }
        let ago = |at: &Instant| now.duration_since(*at);
        while self.spans.front().is_some_and(|(_, end)| ago(end) >= WINDOW) {
            self.spans.pop_front();
        }
        let waited: Duration = self
            .spans
            .iter()
            .map(|(from, to)| ago(from).min(WINDOW) - ago(to))
            .sum();
        let is_slow = |until: Option<Instant>| until.is_some_and(|until| now < until);
        if waited >= SLOW_WAIT || waited >= QUICK_WAIT && is_slow(self.slow_until) {
            self.slow_until = Some(now + QUICK_AFTER);
        }
        is_slow(self.slow_until)
    }
}

#[cfg(test)]
mod tests {
    use laneway_storage::wal::{WalEntry, WalOptions, WalWriter};

    use super::*;

    /// Probes a disk on which each wait takes `wait_ms` for `millis`, from `at` on; tells when that is over,
    /// and whether the disk was ever slow and is at the end.
    fn probe(waits: &mut Waits, at: &mut Instant, wait_ms: u64, millis: u64) -> (bool, bool) {
        let end = *at + Duration::from_millis(millis);
        let (mut ever, mut last) = (false, false);
        while *at < end {
            *at += PROBE_EVERY;
            let began = *at;
            *at += Duration::from_millis(wait_ms);
            last = waits.note(began, *at);
            ever |= last;
        }
        (ever, last)
    }

    #[test]
    fn disk_that_is_busy_all_the_time_and_quick_is_not_slow() {
        let (mut waits, mut at) = (Waits::default(), Instant::now());
        assert_eq!(probe(&mut waits, &mut at, 50, 60_000), (false, false));
        assert_eq!(waits.spans.len(), 14, "only the window is kept");
    }

    fn open() -> (Wal, WalWriter) {
        let vfs = std::sync::Arc::new(laneway_storage::vfs::SimVfs::new());
        let options = WalOptions {
            segment_bytes: 1 << 20,
            ..WalOptions::default()
        };
        let (wal, writer, _) = Wal::open_stepped(vfs, "/wal".into(), options).unwrap();
        (wal, writer)
    }

    fn append(wal: &Wal, index: u64, megabytes: usize) {
        let entry = WalEntry {
            index,
            term: 1,
            leader: 1,
            kind: 1,
            body: vec![0; megabytes << 20].into(),
        };
        wal.append(laneway_core::ids::PartitionId(0), vec![entry], Box::new(drop));
    }

    async fn watch_for(seconds: u64, wal: &Wal, writes: impl Future) -> DiskLatency {
        let latency = DiskLatency::default();
        let both = futures_util::future::join(latency.watch(wal), writes);
        assert!(
            tokio::time::timeout(Duration::from_secs(seconds), both)
                .await
                .is_err()
        );
        latency
    }

    #[tokio::test(start_paused = true)]
    #[expect(
        clippy::disallowed_methods,
        reason = "the writer must hang while the test goes on"
    )]
    async fn large_write_gets_time_for_its_size() {
        for (megabytes, seconds, slow) in [(0, 2, true), (20, 2, false), (20, 6, true)] {
            let (wal, mut writer) = open();
            // The writer stops in this callback, before it reaches the probe's.
            let (stop, stops) = std::sync::mpsc::sync_channel(0);
            wal.barrier(Box::new(move |_| while stop.send(()).is_ok() {}));
            let write = async {
                tokio::time::sleep(PROBE_EVERY * 2).await;
                append(&wal, 1, megabytes);
                std::thread::spawn(move || writer.step());
                stops.recv().unwrap();
            };
            let latency = watch_for(seconds, &wal, write).await;
            assert_eq!(latency.is_slow(), slow, "{megabytes} MB after {seconds} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_pile_up_do_not_hide_a_hung_disk() {
        let (wal, _stalled_writer) = open();
        let writes = async {
            for index in 1..=40 {
                append(&wal, index, 1);
                tokio::time::sleep(Duration::from_millis(150)).await;
            }
        };
        let latency = watch_for(6, &wal, writes).await;
        assert!(latency.is_slow());
        assert!(latency.current_wait() > Duration::from_secs(5));
    }

    #[test]
    fn one_late_sync_makes_no_slow_disk_and_many_do_within_the_window() {
        let (mut waits, mut at) = (Waits::default(), Instant::now());
        assert_eq!(probe(&mut waits, &mut at, 900, 1), (false, false));
        assert_eq!(probe(&mut waits, &mut at, 2, 5_000), (false, false));
        assert_eq!(probe(&mut waits, &mut at, 400, 1_400), (true, true));
    }

    #[test]
    fn sync_that_hangs_is_noticed_while_it_does() {
        let (mut waits, began) = (Waits::default(), Instant::now());
        assert!(!waits.note(began, began + Duration::from_millis(999)));
        assert!(waits.note(began, began + Duration::from_secs(1)));
        assert!(waits.note(began, began + Duration::from_secs(3600)));
    }

    #[test]
    fn slow_disk_is_quick_again_after_ten_quick_seconds() {
        let (mut waits, mut at) = (Waits::default(), Instant::now());
        assert_eq!(probe(&mut waits, &mut at, 400, 3_000), (true, true));
        assert_eq!(
            probe(&mut waits, &mut at, 30, 60_000),
            (true, true),
            "neither quick nor slow"
        );
        assert_eq!(probe(&mut waits, &mut at, 2, 9_000), (true, true));
        assert_eq!(probe(&mut waits, &mut at, 2, 4_000), (true, false));
    }
}
