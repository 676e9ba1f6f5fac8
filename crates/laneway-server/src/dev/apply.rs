//! `laneway dev --apply`: the nodes are not ready until the file is applied, and stop if that fails.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, bail};
use laneway_client::Client;
use rustix::process::Signal;
use tempfile::{NamedTempFile, TempPath};

use crate::ctl::{Definitions, apply_at_start};

pub(crate) struct Apply {
    definitions: Definitions,
    /// `/readyz` fails while this file exists. Unlike a flag in memory, it also reaches the processes of
    /// `--nodes`.
    marker: TempPath,
    failure: OnceLock<String>,
}

impl Apply {
    /// Reads and checks the file, before anything is started.
    pub(crate) fn load(file: &Path) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            definitions: Definitions::load(file).map_err(crate::ctl::printable)?,
            marker: NamedTempFile::new()
                .context("cannot create a temporary file")?
                .into_temp_path(),
            failure: OnceLock::new(),
        }))
    }

    pub(crate) fn marker(&self) -> PathBuf {
        self.marker.to_path_buf()
    }

    pub(super) async fn run(self: Arc<Self>, node: SocketAddr) {
        let applied = async {
            let changes = Box::pin(apply_at_start(
                &Client::new(&node.to_string())?,
                &self.definitions,
            ))
            .await?;
            std::fs::remove_file(&self.marker)?;
            Ok(changes)
        };
        match applied.await.map_err(crate::ctl::printable) {
            Ok(changes) => super::say(format_args!("applied the definitions with {changes} change(s)")),
            Err(error) => {
                self.failure.get_or_init(|| format!("{error:#}"));
                super::send_signal(std::process::id(), Signal::TERM);
            }
        }
    }

    /// Fails if the nodes were stopped because the file could not be applied.
    pub(crate) fn outcome(&self) -> Result<()> {
        match self.failure.get() {
            Some(failure) => bail!("cannot apply the definitions: {failure}"),
            None => Ok(()),
        }
    }
}
