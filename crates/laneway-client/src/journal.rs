//! The journal of a node.

use reqwest::Response;

use crate::error::ClientError;
use crate::transport::Client;

/// A dump on its way. See [`Client::journal`].
#[derive(Debug)]
pub struct JournalDump {
    client: Client,
    response: Response,
}

impl Client {
    /// What the node's replica of `partition` applied, from index `from` on, if the node keeps a journal.
    /// Needs an admin. The wait for answers is that for each piece.
    pub async fn journal(&self, partition: u16, from: u64) -> Result<JournalDump, ClientError> {
        let path = format!("/admin/v1/journal?partition={partition}&from={from}");
        let response = self.get_stream(&path).await?;
        Ok(JournalDump {
            client: self.clone(),
            response,
        })
    }
}

impl JournalDump {
    /// The next bytes of the dump: lines of JSON, cut anywhere. `None` when it is whole.
    pub async fn chunk(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let chunk = self.response.chunk().await;
        let chunk = chunk.map_err(|error| self.client.failed(&error))?;
        Ok(chunk.map(|bytes| bytes.to_vec()))
    }
}
