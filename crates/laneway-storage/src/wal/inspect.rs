//! Read-only checks of a WAL before it is opened, because opening repairs files. One finds data that a newer
//! version wrote (see `version.rs`), and the other finds the latest timestamp in the log.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;

use super::format::{RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::newest;
use super::reader::scan_segment;
use super::recover::FILE_BYTES_MAX;
use super::shared::segment_id;
use super::window::{WINDOW_BYTES, Window};
use crate::codec::{decode_catalog_entry, decode_entry};
use crate::vfs::Vfs;

/// The entry kind under which Raft stores commands.
const ENTRY_KIND_COMMANDS: u8 = 1;

/// The highest entry kind that Raft stores.
const ENTRY_KIND_MAX: u8 = 2;

/// Describes the first thing in a WAL file that this version cannot decode. Skips entries up to each
/// partition's `checkpointed` index, because they are not applied again.
pub(crate) fn find_unknown(
    vfs: &dyn Vfs,
    file: &Path,
    name: &str,
    checkpointed: &BTreeMap<PartitionId, u64>,
) -> Option<String> {
    let is_read = name == newest::NAME || segment_id(name).is_some();
    if !is_read {
        return None;
    }
    let file = vfs.open_read(file).ok()?;
    let length = file.len().ok().filter(|length| *length <= FILE_BYTES_MAX)?;
    let mut window = Window::of_file(&*file, length).ok()?;
    let start = window.peek(0, WINDOW_BYTES).ok()?;
    if name == newest::NAME {
        return start
            .chunks(newest::SLOT_BYTES)
            .find_map(|slot| newest::FORMAT.find_unknown(slot));
    }
    if let Some(version) = SegmentHeader::newer_version(start) {
        return Some(format!("format version {version}"));
    }
    let salt = SegmentHeader::decode(start)?.salt;
    let mut at = SEGMENT_HEADER_BYTES;
    while let Some(record) = RecordHeader::decode(window.peek(at, RECORD_HEADER_BYTES).ok()?, salt) {
        let end = at
            .checked_add(record.record_bytes())
            .filter(|end| *end <= window.end)?;
        if record.kind == RecordKind::Entry
            && Some(&record.index) > checkpointed.get(&record.partition)
            && let body = window.load(at + RECORD_HEADER_BYTES..end).ok()?
            && let Some(what) = find_unknown_in_entry(&record, &body)
            && crc32fast::hash(&body) == record.body_crc
        {
            return Some(format!(
                "entry {} of partition {}: {what}",
                record.index, record.partition
            ));
        }
        at = end;
    }
    // A valid checksum means an unknown version or kind. Recovery would discard that record as a torn write.
    RecordHeader::is_intact(window.peek(at, RECORD_HEADER_BYTES).ok()?, salt)
        .then(|| format!("unknown record at byte {at}"))
}

fn find_unknown_in_entry(record: &RecordHeader, body: &Bytes) -> Option<String> {
    let error = match record.entry_kind {
        ENTRY_KIND_COMMANDS if record.partition == PartitionId::CATALOG => decode_catalog_entry(body).err(),
        ENTRY_KIND_COMMANDS => decode_entry(body).err(),
        kind => return (kind > ENTRY_KIND_MAX).then(|| format!("entry kind {kind} is unknown")),
    };
    error.map(|error| error.to_string())
}

/// The latest wall time in the newest segment that has any, purged entries included. Blocks.
pub fn newest_stamp(vfs: &dyn Vfs, dir: &Path) -> Option<WallTime> {
    let names = vfs.list(dir).ok()?;
    names
        .iter()
        .rev()
        .filter(|name| segment_id(name).is_some())
        .find_map(|name| {
            let file = vfs.open_read(&dir.join(name)).ok()?;
            let mut window = Window::of_file(&*file, file.len().ok()?).ok()?;
            let mut newest = None;
            let scan = scan_segment(&mut window, |window, record, body| {
                if record.kind == RecordKind::Entry && record.entry_kind == ENTRY_KIND_COMMANDS {
                    let body = window.load(body)?;
                    let stamps = decode_entry(&body)
                        .map(|(_, entry, _)| entry.stamps)
                        .or_else(|_| decode_catalog_entry(&body).map(|(_, entry)| entry.stamps));
                    newest = newest.max(stamps.ok().map(|stamps| stamps.wall));
                }
                Ok(())
            });
            scan.ok().and(newest)
        })
}
