//! Tells the broker which receives got no response, so that it returns their messages at once.

use std::sync::{Mutex, MutexGuard, PoisonError};

use laneway_wire::failover::{LOST_RECEIVES_HEADER, LOST_RECEIVES_MAX, RECEIVE_ID_HEADER};

use crate::failover::unique_id;
use crate::{Client, ClientError};

/// More than one request can report, because all of a worker's receives may fail together, and again.
const KEPT_MAX: usize = 4 * LOST_RECEIVES_MAX;

/// The ids that the broker has not confirmed, oldest first.
#[derive(Debug, Default)]
pub(super) struct LostReceives(Mutex<Vec<String>>);

impl LostReceives {
    /// Makes one attempt of a receive under a new id.
    pub(super) async fn track<T, F>(
        &self,
        mut client: Client,
        receive: impl FnOnce(Client) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let id = unique_id();
        let reported = Vec::from_iter(self.ids().iter().take(LOST_RECEIVES_MAX).cloned());
        client.headers.push((RECEIVE_ID_HEADER, id.clone()));
        if !reported.is_empty() {
            client.headers.push((LOST_RECEIVES_HEADER, reported.join(",")));
        }
        let result = receive(client).await;
        let mut ids = self.ids();
        match &result {
            Ok(_) => ids.retain(|id| !reported.contains(id)),
            Err(error) if error.outcome_unknown() => ids.push(id),
            // The rejections during an election leased nothing, and must not displace an id that did.
            Err(_) => {}
        }
        if ids.len() > KEPT_MAX {
            ids.remove(0);
        }
        result
    }

    fn ids(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
