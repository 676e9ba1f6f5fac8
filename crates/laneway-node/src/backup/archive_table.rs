//! What the catalog keeps for the archiver: the directories that hold its archive, and a request for a base.
//!
//! Each row's value is the cluster's id, so a restored copy ignores the rows.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::registry::{Write, tables};
use xxhash_rust::xxh3::xxh3_64;

use super::archive::Archiving;
use crate::api::{ErrorClass, ErrorCode, RequestError};

/// The key of the request for a base. The other keys are 64-bit hashes of URLs.
const BASE_REQUEST: u128 = u128::MAX;

impl Archiving {
    /// Whether the cluster has had an archive at `url`. If that looks empty now, its file system is probably
    /// not mounted.
    pub fn has_archived_at(&self, url: &str) -> bool {
        self.own_revision(url_key(url)).is_some()
    }

    /// Records that `url` holds this cluster's archive.
    pub fn remember_archive(&self, url: &str) -> BoxFuture<'_, Result<(), RequestError>> {
        let is_due = !self.has_archived_at(url);
        let key = url_key(url);
        Box::pin(async move {
            if is_due {
                self.write_row(key, Some(self.own_value()), None).await?;
            }
            Ok(())
        })
    }

    /// Asks the archiver for a new base. With `start_over`, it may begin a new archive in place of a missing
    /// one.
    pub fn request_base(&self, start_over: bool) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            if start_over {
                let registry = self.registry();
                registry.sync(tables::ARCHIVE).await?;
                for (key, _) in registry.entries(tables::ARCHIVE) {
                    self.write_row(key, None, None).await?;
                }
            }
            self.write_row(BASE_REQUEST, Some(self.own_value()), None).await
        })
    }

    /// The revision of the request for a base, until that base is in the archive.
    pub fn base_request(&self) -> Option<u64> {
        self.own_revision(BASE_REQUEST)
    }

    /// Deletes the request. It fails if a later one has replaced it.
    pub fn finish_base_request(&self, revision: u64) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.write_row(BASE_REQUEST, None, Some(revision)))
    }

    fn own_revision(&self, key: u128) -> Option<u64> {
        let row = self.registry().get(tables::ARCHIVE, key)?;
        (row.value == self.own_value()).then_some(row.revision)
    }

    fn own_value(&self) -> Bytes {
        Bytes::copy_from_slice(&self.cluster_id().to_le_bytes())
    }

    async fn write_row(
        &self,
        key: u128,
        value: Option<Bytes>,
        if_revision: Option<u64>,
    ) -> Result<(), RequestError> {
        let write = Write {
            table: tables::ARCHIVE,
            key,
            value,
            if_revision,
            ttl_seconds: None,
        };
        let written = self.registry().write(write).await?;
        written.map_err(|error| RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, error))
    }
}

fn url_key(url: &str) -> u128 {
    xxh3_64(url.as_bytes()).into()
}
