//! Finds a transaction's keys in key packs, and unpacks them before a write. The frames are read outside the
//! partition's actor, which then checks that no other pack may hold the keys.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::messages::jobs::PackId;
use laneway_core::state::{Key, KeyLookups, Record, StateCommand, UnpackedKey};
use laneway_core::time::Stamps;
use laneway_raft::read_blocking;
use laneway_replica::partition::{Ask, PartitionHandle};
use laneway_storage::codec;

use super::request::Fetch;
use super::values::{Read, read_key_pack};
use crate::api::RequestError;
use crate::messages::payloads::write_block;
use crate::routing::unreadable;

/// A command ends with the value that reaches this size.
const COMMAND_BYTES_MAX: u64 = 256 << 10;

/// Adds these places to `lookups`.
pub(super) async fn search(
    partition: &PartitionHandle,
    mut lookups: KeyLookups,
    mut places: Vec<(PackId, Key)>,
) -> Result<KeyLookups, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    let read = read_blocking(&*vfs, move || {
        places.sort_unstable();
        for same_pack in places.chunk_by(|a, b| a.0 == b.0) {
            let entries = read_key_pack(&stores, same_pack[0].0)?;
            for (pack, key) in same_pack {
                lookups.search(*pack, &entries, key.clone());
            }
        }
        Ok(lookups)
    });
    read.await.map_err(|error| unreadable(&error))?
}

/// Unpacks at least the first record, unless it has moved meanwhile. It works on a low disk, because a
/// deletion needs it.
pub(super) async fn unpack(
    partition: &PartitionHandle,
    records: Vec<Arc<Record>>,
) -> Result<(), RequestError> {
    let read = Read {
        records: records.into_iter().map(|it| (it, Fetch::IfRoom)).collect(),
        now: Stamps::default(),
        room: COMMAND_BYTES_MAX,
        frames: Bytes::new(),
    };
    let (mut keys, mut blob) = (Vec::new(), Vec::new());
    for found in read.run(partition).await? {
        let found = found?;
        let Some((_, value)) = found.stored else { break };
        keys.push(UnpackedKey {
            record: found.record,
            block: write_block(&mut blob, |blob| codec::push_frame(blob, "", None, None, &value)),
        });
    }
    let (command, bytes) = (Command::State(StateCommand::UnpackKeys(keys)), blob.len());
    partition.ask(Ask::Command(command, blob.into()), bytes).await?;
    Ok(())
}
