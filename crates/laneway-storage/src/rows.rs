//! The row store: an ordered key-value map on disk, for payload locations that do not fit in memory.
//!
//! **It holds only what can be rebuilt** from other files, because sled's flush does not guarantee
//! durability. A store always starts empty, and its users refill it after a failure.

mod sled_store;
mod vfs_store;

use std::fmt;
use std::io;

pub use sled_store::SledRowStore;
pub use vfs_store::VfsRowStore;

/// The most changes per database batch, because large batches make sled use much memory.
pub const ROW_BATCH_MAX: usize = 1000;

/// A key and its new value, or `None` to remove it.
pub type RowChange = (Vec<u8>, Option<Vec<u8>>);

/// A key and its value.
pub type StoredRow = (Vec<u8>, Vec<u8>);

/// The row store failed. Its content is lost; [`RowStore::clear`] makes it usable again.
#[derive(Debug, thiserror::Error)]
#[error("the row store failed: {error}")]
pub struct RowStoreError {
    #[from]
    pub error: io::Error,
}

/// The interface to the database, which the simulation replaces. All calls block. Keys sort bytewise.
pub trait RowStore: Send + Sync + fmt::Debug + 'static {
    /// Applies changes in order, in atomic batches of up to [`ROW_BATCH_MAX`]. They are not durable.
    fn put_batch(&self, changes: &[RowChange]) -> Result<(), RowStoreError>;

    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowStoreError>;

    /// The first `rows_max` rows with a key in `[from, to)`, in order.
    fn range(&self, from: &[u8], to: &[u8], rows_max: usize) -> Result<Vec<StoredRow>, RowStoreError>;

    /// The row with the greatest key in `[lowest, key]`.
    fn last_at_or_before(&self, lowest: &[u8], key: &[u8]) -> Result<Option<StoredRow>, RowStoreError>;

    /// Removes every row whose key begins with `prefix`.
    fn remove_prefix(&self, prefix: &[u8]) -> Result<(), RowStoreError>;

    /// Removes the rows of all partitions, and makes the store usable again after a failure.
    fn clear(&self) -> Result<(), RowStoreError>;

    /// Increases with each [`RowStore::clear`], so that users can tell that their rows are gone.
    fn generation(&self) -> u64;

    /// Bytes on disk, as far as known.
    fn bytes(&self) -> u64;
}
