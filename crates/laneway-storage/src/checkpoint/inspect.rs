//! Finds checkpoint rows that a newer version wrote, so that startup reports that instead of corruption.

use std::path::Path;

use laneway_core::catalog::{CatalogRow, CatalogRowKey};
use laneway_core::ids::PartitionId;
use laneway_core::rows::{Row, RowKey};
use serde::de::DeserializeOwned;

use super::CheckpointError;
use super::file::FileReader;
use crate::codec::{DecodeError, decode};
use crate::vfs::Vfs;

/// Describes the first row that matches its checksum and still cannot be decoded.
pub(crate) fn find_unknown_row(vfs: &dyn Vfs, path: &Path) -> Option<String> {
    let (partition, mut reader) = FileReader::begin(vfs.open_read(path).ok()?, path.to_owned()).ok()?;
    let check = if partition == PartitionId::CATALOG {
        check_row::<CatalogRowKey, CatalogRow>
    } else {
        check_row::<RowKey, Row>
    };
    match reader.read(&mut |key, row| Ok(check(key, row)?), &mut Vec::new()) {
        Err(CheckpointError::Row { error, .. }) => Some(format!("unknown row: {error}")),
        _ => None,
    }
}

fn check_row<K: DeserializeOwned, R: DeserializeOwned>(
    key: &[u8],
    row: Option<&[u8]>,
) -> Result<(), DecodeError> {
    decode::<K>(key)?;
    row.map(decode::<R>).transpose().map(drop)
}
