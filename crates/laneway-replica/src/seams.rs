//! The *seams*: the interfaces at which the simulation replaces a node's files, rows, clock and network.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use laneway_raft::{PeerTransport, TcpTransport};
use laneway_storage::rows::{RowStore, RowStoreError, SledRowStore};
use laneway_storage::vfs::{RealVfs, Vfs};
use laneway_storage::wal::{OnQueued, Wal, WalOpenError, WalRecovery};

use crate::clock::{Clock, SystemClock};

/// Opens a node's row store in the given directory.
pub type OpenRows = Arc<dyn Fn(&Path) -> Result<Arc<dyn RowStore>, RowStoreError> + Send + Sync>;

/// Runs the WAL's writer ([`Wal::step`]) in a task instead of a thread.
pub trait WalDriver: fmt::Debug + Send + Sync + 'static {
    /// Calls `open` with a callback for queued writes, and steps the log from then on. Needs the runtime.
    fn open(&self, open: OpenWal<'_>) -> Result<(Wal, WalRecovery), WalOpenError>;
}

/// Opens a WAL that has no threads of its own.
pub type OpenWal<'a> = &'a mut dyn FnMut(OnQueued) -> Result<(Wal, WalRecovery), WalOpenError>;

/// The implementations of the four seams.
#[derive(Clone)]
pub struct Seams {
    pub vfs: Arc<dyn Vfs>,
    /// The file system of the debug journals. The simulation injects no faults there.
    pub journals: Arc<dyn Vfs>,
    /// Rows that can be rebuilt from files.
    pub rows: OpenRows,
    pub clock: Arc<dyn Clock>,
    /// The network between nodes.
    pub transport: Arc<dyn PeerTransport>,
    /// Drives the WAL where files do not block. With `None`, the WAL runs its own threads.
    pub wal_driver: Option<Arc<dyn WalDriver>>,
}

impl fmt::Debug for Seams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seams")
            .field("vfs", &self.vfs)
            .field("clock", &self.clock)
            .field("transport", &self.transport)
            .field("wal_driver", &self.wal_driver)
            .finish_non_exhaustive()
    }
}

impl Seams {
    /// The real file system, sled, system clock and TCP.
    pub fn machine() -> Self {
        Self {
            vfs: Arc::new(RealVfs),
            journals: Arc::new(RealVfs),
            rows: Arc::new(|dir| Ok(Arc::new(SledRowStore::open(dir)?))),
            clock: Arc::new(SystemClock::default()),
            transport: Arc::new(TcpTransport),
            wal_driver: None,
        }
    }
}
