//! Listings that leave out the partitions that are down.

use std::sync::{Arc, Mutex, PoisonError};

use laneway_wire::limits::MISSING_PARTITIONS_HEADER;
use reqwest::header::HeaderMap;

use crate::Client;

/// Collects the partitions that responses left out. Clones share the collection.
#[derive(Clone, Debug, Default)]
pub struct MissingPartitions(Arc<Mutex<Vec<String>>>);

impl MissingPartitions {
    /// Those since the last call, each once, such as `3` or `catalog`. Empty if every response was complete.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn record(&self, headers: &HeaderMap) {
        let value = headers.get(MISSING_PARTITIONS_HEADER);
        let Some(names) = value.and_then(|value| value.to_str().ok()) else {
            return;
        };
        let mut missing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for name in names.split(',') {
            if !missing.iter().any(|known| known == name) {
                missing.push(name.to_owned());
            }
        }
    }
}

impl Client {
    /// The same client, whose listings give what is known while partitions are down, and add those to
    /// `missing`.
    ///
    /// Without it such a listing fails with status 503, so that it cannot be taken for a complete one.
    #[must_use]
    pub fn with_partial_listings(mut self, missing: &MissingPartitions) -> Self {
        self.missing = Some(missing.clone());
        self
    }
}
