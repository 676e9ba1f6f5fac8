//! One page of a listing with payloads. Clients treat a short page as the last one, so a large page cannot be
//! cut off. It is read in parts that each fit the response budget.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::api::RequestError;
use crate::budget::{self, Grant};
use crate::lanes::Lanes;

/// What a [`Page`] lists.
pub(crate) trait Row: Sized + Send + 'static {
    type Key: Send + Sync + 'static;
    /// The most rows to load in one call.
    const AT_ONCE_MAX: usize;

    /// Loads the rows that still exist, in the order of `keys`.
    fn load(
        lanes: &Lanes,
        keys: &[Self::Key],
    ) -> impl Future<Output = Result<Vec<Self>, RequestError>> + Send;

    /// The row's approximate size in memory.
    fn bytes(&self) -> usize;
}

/// How many keys a page of `limit` rows starts with. The spare ones replace rows that are deleted while it is
/// read.
pub(crate) fn candidates_for(limit: usize) -> usize {
    limit.saturating_mul(2)
}

/// The state of a page between two parts.
pub(in crate::lanes) trait Reader<T>: Send {
    /// Reads rows until they have about `bytes_max` bytes, and returns their size too. An error leaves the
    /// state as it was.
    fn read(&mut self, bytes_max: u64) -> BoxFuture<'_, Result<(Vec<T>, u64), RequestError>>;

    fn is_complete(&self) -> bool;
}

/// A page whose rows are chosen, and are loaded part by part. It holds no payloads between two parts.
pub struct Page<T> {
    reader: Box<dyn Reader<T>>,
    bytes_max: u64,
}

impl<T> Page<T> {
    pub(crate) fn new(lanes: &Lanes, keys: Vec<T::Key>, limit: usize) -> Self
    where
        T: Row,
    {
        let reader = ByKey::<T> {
            lanes: lanes.clone(),
            keys,
            next: 0,
            left: limit,
            batch_rows: 1,
            row_bytes_max: 1,
        };
        Self {
            reader: Box::new(reader),
            bytes_max: lanes.replicas.limits.pop_bytes_max,
        }
    }

    /// Reads the next part, and charges it to the response budget. After an error it can be called again.
    pub async fn read(&mut self) -> Result<Vec<T>, RequestError> {
        let (grant, bytes_max) = reserve(self.bytes_max).await?;
        let (rows, bytes) = self.reader.read(bytes_max).await?;
        grant.keep(bytes);
        Ok(rows)
    }

    /// Whether every row has been read.
    pub fn is_complete(&self) -> bool {
        self.reader.is_complete()
    }
}

impl<T> fmt::Debug for Page<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page").finish_non_exhaustive()
    }
}

/// Reserves memory for one part, and returns its size.
pub(crate) async fn reserve(bytes_max: u64) -> Result<(Grant, u64), RequestError> {
    let grant = budget::reserve_for_payloads().await?;
    let bytes = grant.bytes().min(bytes_max);
    Ok((grant, bytes))
}

struct ByKey<T: Row> {
    lanes: Lanes,
    keys: Vec<T::Key>,
    next: usize,
    /// Rows that the page still lacks.
    left: usize,
    /// Sizes are unknown before loading, so this starts at one row and doubles.
    batch_rows: usize,
    /// The size of the largest row so far, in bytes.
    row_bytes_max: u64,
}

impl<T: Row> Reader<T> for ByKey<T> {
    fn read(&mut self, bytes_max: u64) -> BoxFuture<'_, Result<(Vec<T>, u64), RequestError>> {
        Box::pin(async move {
            let (mut rows, mut bytes) = (Vec::new(), 0);
            let start = (self.next, self.left);
            while !self.is_complete() && bytes < bytes_max {
                let fitting = usize::try_from((bytes_max - bytes) / self.row_bytes_max).unwrap_or(usize::MAX);
                let count = fitting.clamp(1, self.batch_rows).min(self.left);
                let end = self.keys.len().min(self.next + count);
                let loaded = match T::load(&self.lanes, &self.keys[self.next..end]).await {
                    Ok(loaded) => loaded,
                    Err(error) => {
                        // The rows read so far are dropped, so the next call starts with them again.
                        (self.next, self.left) = start;
                        return Err(error);
                    }
                };
                self.next = end;
                self.left -= loaded.len();
                self.batch_rows = (self.batch_rows * 2).min(T::AT_ONCE_MAX);
                for row in loaded {
                    self.row_bytes_max = self.row_bytes_max.max(row.bytes() as u64);
                    bytes += row.bytes() as u64;
                    rows.push(row);
                }
            }
            Ok((rows, bytes))
        })
    }

    fn is_complete(&self) -> bool {
        self.left == 0 || self.next == self.keys.len()
    }
}
