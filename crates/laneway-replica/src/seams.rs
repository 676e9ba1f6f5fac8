//! What a node stands on: the places where a simulation puts its own disk, clocks and network.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use laneway_raft::{PeerTransport, TcpTransport};
use laneway_storage::rows::{RowStore, RowStoreError, SledRowStore};
use laneway_storage::vfs::{RealVfs, Vfs};
use laneway_storage::wal::{OnQueued, Wal, WalOpenError, WalRecovery};

use crate::clock::{Clock, SystemClock};

/// Makes a node's row store in the folder given.
pub type OpenRows = Arc<dyn Fn(&Path) -> Result<Arc<dyn RowStore>, RowStoreError> + Send + Sync>;

/// Steps a log ([`Wal::step`]) in a task whenever it is told that something is queued.
pub trait WalDriver: fmt::Debug + Send + Sync + 'static {
    /// Opens the log by `open`, which is given what is to be told, and drives it from then on. On the node's runtime.
    fn open(&self, open: OpenWal<'_>) -> Result<(Wal, WalRecovery), WalOpenError>;
}

/// Opens a log without threads.
pub type OpenWal<'a> = &'a mut dyn FnMut(OnQueued) -> Result<(Wal, WalRecovery), WalOpenError>;

/// The implementations of the four seams.
#[derive(Clone)]
pub struct Seams {
    /// Files.
    pub vfs: Arc<dyn Vfs>,
    /// Files of the journals for finding faults: a simulation keeps them where none of its faults reaches.
    pub journals: Arc<dyn Vfs>,
    /// Rows that can be rebuilt from files.
    pub rows: OpenRows,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// The way to the other nodes.
    pub transport: Arc<dyn PeerTransport>,
    /// What drives the log where files do not block; without it, threads.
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
    /// The machine's own.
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
