//! Ignores a large forward jump of the system clock until it is confirmed.
//!
//! Stamps never go back and retention deletes by them, so one start with a wrong clock would do lasting harm.
//! A node cannot tell that from a long shutdown. It therefore serves on from the last time it trusted until
//! the clock is corrected, an operator confirms it, or a peer's trusted time agrees with it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use laneway_raft::run_blocking;
use laneway_replica::clock::Clock;
use laneway_replica::options::NodeSettings;
use laneway_storage::vfs::Vfs;
use laneway_storage::{failpoint, wal};
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

use crate::background::report_error;
use crate::identity::write_whole;

/// Holds the last trusted time: microseconds since 1970, and a checksum.
pub(crate) const CLOCK_FILE: &str = "clock";

/// How often the trusted time is saved, and an unconfirmed jump is logged.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// A peer whose time is this close to the system clock confirms it.
pub(crate) const PEER_TOLERANCE_US: u64 = 60_000_000;

/// The system clock, without unconfirmed jumps.
#[derive(Debug)]
pub(crate) struct ClockGuard {
    system: Arc<dyn Clock>,
    jump_us_max: u64,
    follows_jumps: bool,
    state: Mutex<State>,
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    /// Held while the file is written.
    saving: Mutex<()>,
}

#[derive(Debug)]
struct State {
    /// The latest trusted time. It never goes back, so correcting a clock that was behind is no jump.
    trusted: Reading,
    is_held: bool,
    /// When the last hold ended.
    released: Option<Reading>,
}

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    wall_us: u64,
    monotonic_us: u64,
}

impl Reading {
    fn of(clock: &dyn Clock) -> Self {
        Self {
            wall_us: clock.wall_us(),
            monotonic_us: clock.monotonic_us(),
        }
    }

    fn wall_at(self, monotonic_us: u64) -> u64 {
        self.wall_us
            .saturating_add(monotonic_us.saturating_sub(self.monotonic_us))
    }
}

impl ClockGuard {
    /// Starts from the time saved in `dir`, or else from its newest log entry. A limit of 0 accepts every
    /// jump. Blocking.
    pub(crate) fn open(
        system: Arc<dyn Clock>,
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        settings: &NodeSettings,
    ) -> Self {
        let saved = vfs
            .read(&dir.join(CLOCK_FILE))
            .ok()
            .and_then(|bytes| decode(&bytes));
        let last = saved.or_else(|| Some(wal::newest_stamp(&*vfs, &dir.join("wal"))?.0));
        let mut trusted = Reading::of(&*system);
        trusted.wall_us = last.unwrap_or(trusted.wall_us);
        Self {
            system,
            jump_us_max: match settings.clock_jump_ms_max {
                0 => u64::MAX,
                ms => ms.saturating_mul(1_000),
            },
            follows_jumps: settings.follows_clock_jumps,
            state: Mutex::new(State {
                trusted,
                is_held: false,
                released: None,
            }),
            vfs,
            dir,
            saving: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The time to use, and the unconfirmed jump if there is one.
    fn read(&self) -> (u64, Option<Duration>) {
        let mut state = self.state();
        let now = Reading::of(&*self.system);
        let expected = state.trusted.wall_at(now.monotonic_us);
        let ahead = now.wall_us.saturating_sub(expected);
        if ahead > self.jump_us_max {
            state.is_held = true;
            return (expected, Some(Duration::from_micros(ahead)));
        }
        if ahead > 0 {
            state.trusted = now;
        }
        if std::mem::take(&mut state.is_held) {
            state.released = Some(now);
        }
        (now.wall_us, None)
    }

    /// How far the system clock is ahead of the time in use, while a jump is unconfirmed.
    pub(crate) fn jump(&self) -> Option<Duration> {
        self.read().1
    }

    /// What an operator must know about an unconfirmed jump.
    pub(crate) fn warning(&self) -> Option<String> {
        Some(format!(
            "the system clock is {} hours ahead of this node's last known time, so timestamps and retention ignore the jump; \
             correct the clock, or if it is right run: laneway ctl cluster confirm-clock",
            self.jump()?.as_secs() / 3_600
        ))
    }

    /// Accepts the system clock, and returns the jump that was unconfirmed.
    pub(crate) async fn confirm(self: &Arc<Self>) -> Option<Duration> {
        let jump = self.jump()?;
        self.state().trusted = Reading::of(&*self.system);
        tracing::info!(seconds = jump.as_secs(), "clock jump confirmed");
        self.save().await;
        Some(jump)
    }

    /// Peers report only time that they trust. So a node that was down rejoins without an operator, and one
    /// confirmation covers the cluster.
    pub(crate) async fn on_peer_time(self: &Arc<Self>, wall_us: u64) {
        if self.system.wall_us().abs_diff(wall_us) <= PEER_TOLERANCE_US {
            self.confirm().await;
        }
    }

    /// A failure is not fatal: with an older time on disk, the next start at worst asks for a confirmation.
    async fn save(self: &Arc<Self>) {
        let guard = Arc::clone(self);
        let saved = run_blocking(&*self.vfs, move || {
            let _saving = guard.saving.lock();
            guard.read();
            let text = encode(guard.state().trusted.wall_at(guard.monotonic_us()));
            write_whole(
                &*guard.vfs,
                &guard.dir,
                &guard.dir.join(CLOCK_FILE),
                text.as_bytes(),
                failpoint::CLOCK,
            )
        });
        if let Err(error) = saved.await.map_err(io::Error::other).and_then(|saved| saved) {
            report_error(format_args!("cannot save the current time: {error}"));
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if let Some(reason) = self.warning() {
                tracing::warn!(reason, "unconfirmed clock jump");
            }
            self.save().await;
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
    }
}

impl Clock for ClockGuard {
    fn monotonic_us(&self) -> u64 {
        self.system.monotonic_us()
    }

    fn wall_us(&self) -> u64 {
        self.read().0
    }

    fn unconfirmed_us(&self) -> Option<u64> {
        self.jump().map(|_| self.system.wall_us())
    }

    fn confirmed_us(&self) -> u64 {
        if self.follows_jumps {
            return self.wall_us();
        }
        self.state()
            .released
            .map_or(0, |released| released.wall_at(self.monotonic_us()))
    }
}

fn encode(wall_us: u64) -> String {
    format!("{wall_us} {:016x}\n", xxh3_64(&wall_us.to_le_bytes()))
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let wall_us = text.split_once(' ')?.0.parse().ok()?;
    (encode(wall_us) == text).then_some(wall_us)
}
