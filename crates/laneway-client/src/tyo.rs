//! Management commands of the tyo-mq port.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Client, ClientError};

impl Client {
    /// Sends a signed command. The client's address must be a node's tyo-mq port. A rejection is a response
    /// with `ok: false`.
    pub async fn tyo_command<T: DeserializeOwned>(&self, signed: &impl Serialize) -> Result<T, ClientError> {
        self.post("/api/commands", signed).await
    }
}
