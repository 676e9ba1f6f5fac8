//! Runs the tyo-mq listener beside the HTTP gateway.

use std::time::Duration;

use anyhow::Result;
use laneway_node::Node;
use laneway_tyo::Options;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use crate::config::tyo::TyoSetup;

/// Holds nothing if the protocol is off.
pub(crate) struct TyoListener(Option<(TcpListener, Options)>);

impl TyoListener {
    pub(crate) async fn bind(setup: Option<TyoSetup>) -> Result<Self> {
        let Some(TyoSetup { listen, options }) = setup else {
            return Ok(Self(None));
        };
        let listener = crate::run::bind(listen).await?;
        let address = listener.local_addr()?;
        info!(%address, authentication = options.auth.is_enabled(), "tyo-mq port opened");
        if !options.auth.is_enabled() {
            warn!(%address, "the tyo-mq port is configured without authentication, and HTTP API keys and JWTs do not apply to it: set auth.enabled in tyo.settings_file");
        }
        Ok(Self(Some((listener, options))))
    }

    /// Starts serving. Awaiting the result stops it.
    pub(crate) fn start(self, node: Node, shutdown_timeout: Duration) -> impl Future<Output = ()> {
        laneway_tyo::register_realms(&node);
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async move { stopped.await.unwrap_or_default() };
        let task = self.0.map(|(listener, mut options)| {
            options.shutdown_timeout = shutdown_timeout;
            tokio::spawn(laneway_tyo::serve(listener, node, options, stopped))
        });
        async move {
            drop(stop);
            if let Some(task) = task
                && let Err(error) = task.await
            {
                error!(%error, "the tyo-mq listener failed");
            }
        }
    }
}
