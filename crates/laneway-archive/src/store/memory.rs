//! A store in memory that fails on demand, for tests and the simulation.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{Created, Store};
use crate::error::Error;

type Objects = BTreeMap<String, Bytes>;
type Faults = Box<dyn FnMut(Operation, &str) -> Option<Fault> + Send>;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Get,
    List,
    Delete,
}

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It fails and has no effect.
    Refused,
    /// It succeeds after this long.
    Slow(Duration),
    /// It takes effect, and fails.
    LostResponse,
    /// It fails at once, and takes effect after this long.
    Late(Duration),
}

/// Clones share the objects and the faults.
#[derive(Clone, Default)]
pub struct MemoryStore {
    objects: Arc<Mutex<Objects>>,
    faults: Arc<Mutex<Option<Faults>>>,
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

impl MemoryStore {
    /// Another client of the same objects, with faults of its own.
    #[must_use]
    pub fn handle(&self) -> Self {
        Self {
            objects: Arc::clone(&self.objects),
            faults: Arc::default(),
        }
    }

    /// Asks `faults` about each further request, with the object's name or the list's prefix.
    pub fn set_faults(&self, faults: impl FnMut(Operation, &str) -> Option<Fault> + Send + 'static) {
        *self.faults.lock() = Some(Box::new(faults));
    }

    async fn request<T>(
        &self,
        operation: Operation,
        name: &str,
        effect: impl FnOnce(&mut Objects, String) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let fault = (self.faults.lock().as_mut()).and_then(|faults| faults(operation, name));
        let (objects, owned) = (Arc::clone(&self.objects), name.to_owned());
        let apply = move || effect(&mut objects.lock(), owned);
        match fault {
            None => return Ok(apply()),
            Some(Fault::Slow(delay)) => {
                tokio::time::sleep(delay).await;
                return Ok(apply());
            }
            Some(Fault::Refused) => {}
            Some(Fault::LostResponse) => drop(apply()),
            Some(Fault::Late(delay)) => drop(tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                apply();
            })),
        }
        Err(Error::Store(format!(
            "{operation:?} of {name} failed: injected fault"
        )))
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        let create = |objects: &mut Objects, name: String| {
            if objects.contains_key(&name) {
                return Created::Exists;
            }
            objects.insert(name, object);
            Created::New
        };
        self.request(Operation::Create, name, create).await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let get = |objects: &mut Objects, name: String| objects.get(&name).cloned();
        self.request(Operation::Get, name, get).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        let start = if after < prefix {
            Bound::Included(prefix.to_owned())
        } else {
            Bound::Excluded(after.to_owned())
        };
        let list = move |objects: &mut Objects, prefix: String| {
            let names = objects.range((start, Bound::Unbounded)).map(|(name, _)| name);
            let names = names.take_while(|name| name.starts_with(&prefix));
            names.take(limit).cloned().collect()
        };
        self.request(Operation::List, prefix, list).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        let delete = |objects: &mut Objects, name: String| drop(objects.remove(&name));
        self.request(Operation::Delete, name, delete).await
    }

    fn allows_threads(&self) -> bool {
        false
    }
}
