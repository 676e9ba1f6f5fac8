//! Takes the log of a stopped node back in time, as if it had lagged behind.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::PartitionId;
use laneway_node::NodeConfig;
use laneway_storage::codec;
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::{Wal, WalOptions};

pub(crate) struct StoppedLog(Wal);

/// The end of a group's log, and its commit position.
pub(crate) struct Mark(pub(crate) PartitionId, pub(crate) u64, Option<Bytes>);

/// A checkpoint would keep what is cut off the log.
pub(crate) fn without_checkpoints(options: &mut NodeConfig) {
    options.storage.checkpoint_ms_max = 3_600_000;
    options.storage.wal_segments_max = 64;
}

impl StoppedLog {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, options: &NodeConfig) -> Self {
        let wal_options = WalOptions {
            segment_bytes: options.storage.wal_segment_bytes,
            segments_max: options.storage.wal_segments_max,
            tail_cache_bytes: 0,
        };
        let opened = Wal::open(vfs, options.data_dir.join("wal"), wal_options);
        Self(opened.expect("the log opens").0)
    }

    pub(crate) fn mark(&self, group: PartitionId) -> Mark {
        let state = self.0.recovered(group);
        Mark(group, state.last.expect("the group has a log").0, state.committed)
    }

    /// The first entry with such a command. Only an offline recovery can start from it.
    pub(crate) fn find(&self, group: PartitionId, is_wanted: impl Fn(&Command) -> bool) -> Mark {
        let has_it = |index: &u64| {
            // The first entries are purged.
            let entries = self.0.read(group, *index..index + 1, 1 << 20).unwrap_or_default();
            let mut decoded = entries
                .iter()
                .filter_map(|entry| codec::decode_entry(&entry.body).ok());
            decoded.any(|(_, entry, _)| entry.commands.iter().any(&is_wanted))
        };
        let index = (1..=self.mark(group).1).find(has_it);
        Mark(group, index.expect("the command is in the log"), None)
    }

    pub(crate) fn go_back(&self, Mark(group, index, committed): Mark) {
        if let Some(committed) = committed {
            self.0.save_committed(group, committed);
        }
        let (done, result) = mpsc::channel();
        self.0
            .truncate_after(group, Some(index), Box::new(move |result| _ = done.send(result)));
        result.recv().expect("the log responds").expect("the log is cut");
    }
}

impl Drop for StoppedLog {
    fn drop(&mut self) {
        self.0.close();
    }
}
