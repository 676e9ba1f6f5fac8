//! Moves the connection of a follower, or of a request that waits for a result or a KV key, into the share of
//! waiting readers. It then takes no room from the connections of senders and workers.

use std::sync::Arc;

use laneway_node::budget::ConnectionCharge;
use laneway_node::memory::ReaderCharge;
use parking_lot::Mutex;

use super::Gateway;
use crate::error::ApiError;

/// The connection returns to the share of sockets when this is dropped.
#[derive(Debug)]
pub(crate) struct Reader {
    connection: Arc<Mutex<ConnectionCharge>>,
    connection_bytes: u64,
    charge: Mutex<ReaderCharge>,
}

impl Reader {
    pub(crate) fn admit(gateway: &Gateway) -> Result<Self, ApiError> {
        let readers_max = (gateway.config.connections_max as u64).div_ceil(4) * 3;
        let mut connection = gateway.connection.lock();
        let (project, connection_bytes) = (gateway.principal().project(), connection.charged_bytes());
        let charge = gateway
            .node
            .memory()
            .admit_reader(project, connection_bytes, readers_max);
        // The idle connections of refused readers would fill the share of sockets.
        let charge = charge.map_err(|error| ApiError::from(error).closing_connection())?;
        connection.cover(connection_bytes);
        Ok(Self {
            connection: Arc::clone(&gateway.connection),
            connection_bytes,
            charge: Mutex::new(charge),
        })
    }

    /// Admits a request that wants to wait. A refused one should still read once, and return the refusal only
    /// if it would have had to wait.
    pub(crate) fn admit_if(wants_wait: bool, gateway: &Gateway) -> Result<Option<Self>, ApiError> {
        wants_wait.then(|| Self::admit(gateway)).transpose()
    }

    /// Sets what the reader holds beyond its connection. After an error it must leave.
    pub(crate) fn hold(&self, bytes: u64) -> Result<(), ApiError> {
        Ok(self.charge.lock().resize(self.connection_bytes + bytes)?)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.connection.lock().uncover(self.connection_bytes);
    }
}
