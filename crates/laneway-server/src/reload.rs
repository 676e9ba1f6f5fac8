//! What SIGHUP changes in a running node: its keys and its log level.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use laneway_client::Downloader;
use laneway_http::Auth;
use tokio::task::JoinSet;
use tracing::{error, info};

use crate::config::Setup;
use crate::key_set::keep_fresh;
use crate::logging;

/// Owns the reloadable state. Dropping it stops the JWKS task.
pub(crate) struct Reloader {
    file: Option<PathBuf>,
    auth: Option<Auth>,
    jwks_task: JoinSet<()>,
}

impl Reloader {
    pub(crate) fn start(setup: &Setup) -> Self {
        let mut reloader = Self {
            file: setup.file.clone(),
            auth: setup.config.http.auth.clone(),
            jwks_task: JoinSet::new(),
        };
        reloader.follow_jwks(setup.jwks.clone());
        reloader
    }

    /// Reads the files again. If any is invalid, nothing changes.
    pub(crate) async fn reload(&mut self) {
        match self.try_reload().await {
            Ok(authentication) => info!(authentication, "reloaded keys and log level"),
            Err(error) => error!(%error, "reload failed; keeping the current settings"),
        }
    }

    async fn try_reload(&mut self) -> Result<Option<String>> {
        let Some(file) = &self.file else {
            return Ok(None);
        };
        let setup = Setup::load(file)?;
        ensure!(
            setup.config.http.auth.is_some() == self.auth.is_some(),
            "turning JWT authentication on or off needs a restart"
        );
        logging::set_level(&setup.log_level)?;
        // A fetch in progress must not overwrite the new keys.
        self.jwks_task.shutdown().await;
        if let (Some(auth), Some(loaded), None) = (&self.auth, &setup.config.http.auth, &setup.jwks) {
            auth.replace_keys(loaded);
        }
        self.follow_jwks(setup.jwks.clone());
        Ok(Some(setup.authentication()))
    }

    fn follow_jwks(&mut self, endpoint: Option<Downloader>) {
        if let (Some(auth), Some(endpoint)) = (&self.auth, endpoint) {
            self.jwks_task
                .spawn(keep_fresh(auth.clone(), auth.key_waiters(), endpoint));
        }
    }
}
