//! Online backups.

use reqwest::Response;

use crate::error::ClientError;
use crate::transport::Client;

/// A backup being downloaded. See [`Client::backup`].
#[derive(Debug)]
pub struct BackupDownload {
    client: Client,
    response: Response,
}

impl Client {
    /// Starts a backup of the whole cluster. Needs an admin. The response timeout applies to each
    /// chunk, and the first comes after every partition has made a snapshot.
    pub async fn backup(&self) -> Result<BackupDownload, ClientError> {
        self.download_backup("/admin/v1/backup").await
    }

    /// Like [`Client::backup`], listed as `backup-<id>` among the cluster's operations. Retry with the same
    /// id: once the backup was cancelled, that gets status 409.
    pub async fn backup_with_id(&self, id: u32) -> Result<BackupDownload, ClientError> {
        self.download_backup(&format!("/admin/v1/backup?id={id}")).await
    }

    async fn download_backup(&self, path: &str) -> Result<BackupDownload, ClientError> {
        Ok(BackupDownload {
            response: self.get_stream(path).await?,
            client: self.clone(),
        })
    }
}

impl BackupDownload {
    /// The next bytes, or `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let chunk = self.response.chunk().await;
        Ok(chunk.map_err(|error| self.client.failed(&error))?.map(Vec::from))
    }
}
