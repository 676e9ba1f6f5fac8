use std::sync::mpsc;

use laneway_storage::vfs::RealVfs;
use laneway_storage::wal::WalOptions;
use tempfile::TempDir;

use super::*;

/// Only a hang takes this long.
const HANG: Duration = Duration::from_secs(60);

struct Governed {
    _governing: Governing,
    runtime: Runtime,
    wal: Wal,
    _dir: TempDir,
}

fn governed(cores: usize) -> Governed {
    let dir = tempfile::tempdir().unwrap();
    let (wal, _) = Wal::open(Arc::new(RealVfs), dir.path().to_owned(), WalOptions::default()).unwrap();
    let (runtime, governor) = build_for(NonZeroUsize::new(cores).unwrap()).unwrap();
    Governed {
        _governing: runtime.block_on(async { governor.start(wal.clone()) }),
        runtime,
        wal,
        _dir: dir,
    }
}

impl Governed {
    /// Queues writes from a task until a worker performs one, and runs `within` as a part of that write.
    fn write_inline(&self, within: impl Fn() + Send + Sync + 'static) {
        let (deadline, within) = (Instant::now() + HANG, Arc::new(within));
        loop {
            let (wal, within, (done, written)) = (self.wal.clone(), Arc::clone(&within), mpsc::channel());
            let on_written = move |_| {
                let is_inline = tokio::runtime::Handle::try_current().is_ok();
                if is_inline {
                    within();
                }
                done.send(is_inline).unwrap();
            };
            self.runtime
                .spawn(async move { wal.barrier(Box::new(on_written)) });
            if written.recv_timeout(HANG).unwrap() {
                return;
            }
            assert!(Instant::now() < deadline, "no worker ever wrote the log");
            std::thread::sleep(TICK);
        }
    }
}

#[test]
fn timers_fire_while_a_worker_is_stuck_in_a_write() {
    for cores in [1, 2, 4] {
        let node = governed(cores);
        let (beat, beats) = mpsc::sync_channel(0);
        node.runtime.spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                let _ = beat.try_send(());
            }
        });
        let beats = parking_lot::Mutex::new(beats);
        node.write_inline(move || beats.lock().recv_timeout(HANG / 2).unwrap());
    }
}

#[test]
fn a_write_is_done_while_every_worker_is_busy() {
    let node = governed(1);
    node.write_inline(|| ());
    let wal = node.wal.clone();
    let blocks_until_written = node.runtime.spawn(async move {
        let (done, written) = mpsc::channel();
        wal.barrier(Box::new(move |result| done.send(result).unwrap()));
        written.recv_timeout(HANG)
    });
    assert_eq!(node.runtime.block_on(blocks_until_written).unwrap(), Ok(Ok(())));
}

#[test]
fn resting_workers_return_when_one_is_not_enough() {
    let node = governed(4);
    node.write_inline(|| ());
    let (arrived, arrivals) = mpsc::channel();
    let all_at_once = Arc::new(std::sync::Barrier::new(4));
    for _ in 0..4 {
        let (arrived, all_at_once) = (arrived.clone(), Arc::clone(&all_at_once));
        node.runtime.spawn(async move {
            all_at_once.wait();
            arrived.send(()).unwrap();
        });
    }
    for _ in 0..4 {
        assert_eq!(arrivals.recv_timeout(HANG), Ok(()));
    }
}

/// A busy worker may hold tasks that have yielded, which no other worker can take.
#[test]
fn only_the_worker_that_was_idle_rests() {
    let (runtime, Governor(shared)) = build_for(NonZeroUsize::new(2).unwrap()).unwrap();
    drop(runtime);
    let counted = {
        let mut state = shared.state.lock();
        (state.mode, state.resting) = (Mode::threaded(1), 1);
        state.counted
    };
    let another = std::thread::spawn(|| ()).thread().id();
    shared.rest(another);
    let state = shared.state.lock();
    assert_eq!((state.resting, state.counted), (0, counted), "this thread rested");
}
