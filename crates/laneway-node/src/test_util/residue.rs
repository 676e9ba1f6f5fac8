//! Searches a data directory or a backup for a marker, also inside compressed frames.

use std::io::{BufRead, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use laneway_replica::seams::Seams;
use laneway_storage::backup::Record;
use laneway_storage::codec;
use laneway_storage::vfs::Vfs;

const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

/// The bytes of a compressed frame before its zstd frame.
const FRAME_HEADER_BYTES: usize = 11;

/// The files at or below `path` that hold `marker`.
pub fn find(path: &Path, marker: &str) -> Vec<PathBuf> {
    find_on(&*Seams::machine().vfs, path, marker)
}

/// Like [`find`], on any file system. It skips the files that a running node deletes meanwhile.
pub fn find_on(vfs: &dyn Vfs, path: &Path, marker: &str) -> Vec<PathBuf> {
    if let Ok(names) = vfs.list(path) {
        let below = names.iter().map(|name| find_on(vfs, &path.join(name), marker));
        return below.flatten().collect();
    }
    match vfs.read(path) {
        Ok(bytes) => Vec::from_iter(holds(&bytes, marker).then(|| path.to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

/// Whether the bytes of a file or a backup hold `marker`.
pub fn holds(bytes: &[u8], marker: &str) -> bool {
    let has_marker = |bytes: &[u8]| positions(bytes, marker.as_bytes()).next().is_some();
    let unpack = |at: usize| {
        let frame = &bytes[at.checked_sub(FRAME_HEADER_BYTES)?..];
        let length = u32::from_le_bytes(*frame.first_chunk()?) as usize;
        codec::decompress_block(&Bytes::copy_from_slice(frame.get(..4 + length)?)).ok()
    };
    has_marker(bytes)
        || positions(bytes, ZSTD_MAGIC)
            .filter_map(unpack)
            .any(|plain| has_marker(&plain))
        || bytes.starts_with(b"LWbk") && holds(&files_of_backup(bytes), marker)
}

/// A backup cuts its files into chunks, which may split a marker or a frame.
fn files_of_backup(backup: &[u8]) -> Vec<u8> {
    let (mut rest, mut files) = (&backup[5..], Vec::new());
    while let Some((length, after)) = rest.split_first_chunk() {
        let (record, after) = after.split_at(u32::from_le_bytes(*length) as usize);
        if let Record::Chunk(chunk) = codec::decode(record).expect("the backup is intact") {
            files.extend_from_slice(&chunk);
        }
        rest = &after[size_of::<u64>()..];
    }
    files
}

/// This runs without optimization, so it leaves the search for the first byte to the standard library.
fn positions<'a>(bytes: &'a [u8], needle: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    let mut rest = bytes;
    let next = move || (rest.skip_until(needle[0]).ok()? > 0).then(|| bytes.len() - rest.len() - 1);
    std::iter::from_fn(next).filter(move |at| bytes[*at..].starts_with(needle))
}
