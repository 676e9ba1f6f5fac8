//! Unpacks a base into a new state, beside the current one.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use laneway_core::time::WallTime;
use laneway_raft::FeatureLevel;
use laneway_storage::backup::{BackupReader, BackupSummary};
use laneway_storage::vfs::Vfs;
use tokio::sync::mpsc;

use super::{blocking, feed};
use crate::backup::OfflineError;
use crate::backup::offline::DataDir;
use crate::backup::restore::{check_header, unpack_group};
use crate::options::NodeConfig;

/// The right to unpack one base. It borrows nothing, so the current state can be used meanwhile.
#[derive(Clone, Debug)]
pub struct Unpacker {
    pub(super) vfs: Arc<dyn Vfs>,
    /// Its `data_dir` is the new state's folder.
    pub(super) config: NodeConfig,
    pub(super) level_max: FeatureLevel,
    pub(super) if_authenticated: Option<String>,
    pub(super) state: u64,
    pub(super) replaces: Option<WallTime>,
}

/// A base that is on disk, for [`super::Follower::adopt`].
#[derive(Debug)]
pub struct Unpacked {
    pub(super) state: u64,
    /// The last record of the archive that it includes.
    pub(super) record: u64,
    pub(super) summary: BackupSummary,
    pub(super) keys: BTreeSet<u32>,
}

impl Unpacker {
    /// The moment of the current state, if there is one.
    pub fn replaces(&self) -> Option<WallTime> {
        self.replaces
    }

    /// Unpacks a base that includes the archive's records up to `record`, in place of what an earlier call
    /// has left.
    ///
    /// To cancel, end `chunks` and await the error: until then files are being written.
    pub async fn unpack(
        &self,
        record: u64,
        mut chunks: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Unpacked, OfflineError> {
        let vfs = Arc::clone(&self.vfs);
        // A simulated disk is used on this thread, so nothing can arrive meanwhile.
        let capacity = if vfs.blocks() { 1 } else { usize::from(u16::MAX) };
        let (sender, receiver) = mpsc::channel(capacity);
        let download = async move {
            while let Some(Some(chunk)) = tokio::select! {
                biased;
                () = sender.closed() => None,
                chunk = chunks.next() => Some(chunk),
            } {
                let has_failed = chunk.is_err();
                if sender.send(chunk).await.is_err() || has_failed {
                    break;
                }
            }
        };
        let input = Input {
            receiver,
            chunk: Bytes::new(),
        };
        let unpacker = self.clone();
        let write = blocking(&*vfs, move || unpacker.write(record, input));
        if vfs.blocks() {
            return tokio::join!(download, write).1;
        }
        download.await;
        write.await
    }

    fn write(self, record: u64, input: Input) -> Result<Unpacked, OfflineError> {
        let (mut reader, header) = BackupReader::open(input)?;
        check_header(&header, &self.config, || {
            super::refuse(self.if_authenticated.as_ref())
        })?;
        self.vfs.remove_dir_all(&self.config.data_dir)?;
        let data = DataDir::open(Arc::clone(&self.vfs), &self.config)?;
        let mut keys = BTreeSet::new();
        for group in header.groups() {
            unpack_group(&mut reader, &data, group, |entry| {
                feed::inspect(group, entry, self.level_max, &mut keys)
            })?;
        }
        Ok(Unpacked {
            state: self.state,
            record,
            summary: reader.finish(header)?,
            keys,
        })
    }
}

struct Input {
    receiver: mpsc::Receiver<io::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            // Waiting is not allowed on the thread of a simulation, and not needed there.
            let next = match self.receiver.try_recv() {
                Err(mpsc::error::TryRecvError::Empty) => self.receiver.blocking_recv(),
                next => next.ok(),
            };
            let Some(chunk) = next else { return Ok(0) };
            self.chunk = chunk?;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
