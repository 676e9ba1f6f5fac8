//! Management commands of the tyo-mq port.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Client, ClientError};

impl Client {
    /// Sends a signed command. The client's address must be a node's tyo-mq port. A rejection is a response
    /// with `ok: false`.
    pub async fn tyo_command<T: DeserializeOwned>(&self, signed: &impl Serialize) -> Result<T, ClientError> {
        // A body must be `Sync`, which the caller's type need not be.
        let body = serde_json::value::to_raw_value(signed).map_err(|error| ClientError::Connect {
            url: self.base().to_owned(),
            reason: error.to_string(),
        })?;
        self.post("/api/commands", &body).await
    }
}
