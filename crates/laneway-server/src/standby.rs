//! `laneway standby`: follows the archive on the node's port, until a promotion makes the data directory
//! ready to serve.

use std::future::pending;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use laneway_archive::standby::{Ended, Standby};
use laneway_node::Resident;
use laneway_node::follower::is_standby_dir;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info};

use crate::config::Setup;
use crate::run::{Signals, absolute};
use crate::{logging, restore};

/// A standby that takes longer to stop is dropped, which is as safe as a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What `laneway standby` has beyond the settings of `serve`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct StandbyMode {
    /// Follow although the archived cluster requires credentials and this node is configured without them.
    #[arg(long)]
    pub(crate) without_authentication: bool,
}

/// Keeps `laneway serve` from a standby's data.
pub(crate) fn refuse_standby_dir(dir: &Path) -> Result<()> {
    ensure!(
        !is_standby_dir(dir),
        "data directory {} belongs to a standby: start it with `laneway standby`, and promote it with `laneway ctl standby promote`",
        absolute(dir).display()
    );
    Ok(())
}

/// Returns whether the node is to serve now. It is not if a signal stopped the standby.
pub(crate) async fn follow(
    setup: &mut Setup,
    listener: &TcpListener,
    signals: &mut Signals,
    hangups: &mut Signal,
) -> Result<bool> {
    let Some(mode) = setup.standby else {
        return Ok(true);
    };
    let target = restore::target_of(setup, mode.without_authentication);
    let dir = target.config.data_dir.clone();
    let failed = || format!("cannot run a standby in {}", dir.display());
    let is_served = Resident::of(&dir).is_some();
    if is_served && setup.archive.is_none() {
        return Ok(true);
    }
    let archive = restore::archive_of(setup)?;
    let (chain, interval) = (archive.open()?, archive.interval);
    let chain = chain.with_memory_limit(setup.node.settings.memory_bytes_max);
    ensure!(
        is_served || setup.http.auth.is_none() || setup.node.settings.master_key.is_some(),
        "a standby accepts only the master key, so nobody could promote this one: set master_key_file"
    );
    let Some((standby, runner)) = Standby::open(chain, target, interval)
        .await
        .with_context(failed)?
    else {
        info!("the data directory is that of a serving node, so this node is no standby");
        return Ok(true);
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async move { stopped.await.unwrap_or_default() };
    let serving = laneway_http::serve_standby(
        listener,
        standby.clone(),
        setup.http.clone(),
        setup.node.settings.master_key.clone(),
        stopped,
    );
    let address = listener.local_addr().context("the listener has no address")?;
    info!(%address, authentication = setup.authentication(), tls = %setup.tls, standby = true, "listening");
    let certificates = setup.http.certificates.clone();
    let following = async move {
        let _stop = stop;
        let mut running = pin!(runner.run());
        let mut renewing = pin!(async {
            if let Some(certificates) = certificates {
                certificates.watch().await;
            }
            pending::<()>().await;
        });
        let signal = loop {
            tokio::select! {
                ended = &mut running => return ended,
                () = &mut renewing => {}
                _ = hangups.recv() => reload(setup, &standby),
                signal = signals.next() => break signal,
            }
        };
        info!(signal, "stopping");
        let stopping = async { tokio::join!(standby.stop(), running).1 };
        // Also after a promotion that was just ending: the next start serves.
        let ended = timeout(STOP_TIMEOUT, stopping).await;
        ended.unwrap_or(Ok(Ended::Stopped)).map(|_| Ended::Stopped)
    };
    let (ended, ()) = tokio::join!(following, serving);
    let is_promoted = ended.with_context(failed)? == Ended::Promoted;
    if !is_promoted {
        info!("stopped");
    }
    Ok(is_promoted)
}

/// Reads the encryption keys and the log level again. The promoted node starts with them.
fn reload(setup: &mut Setup, standby: &Standby) {
    let reloaded = setup.sources.as_ref().map(|sources| {
        let reloaded = Setup::from_sources(sources)?;
        logging::set_level(&reloaded.log_level)?;
        anyhow::Ok(reloaded.node.encryption_keys)
    });
    match reloaded.transpose() {
        Ok(keys) => {
            let keys = keys.unwrap_or_default();
            setup.node.encryption_keys.clone_from(&keys);
            // The standby may be busy, and is polled by the caller.
            let standby = standby.clone();
            tokio::spawn(async move { standby.set_encryption_keys(keys).await });
            info!("reloaded keys and log level");
        }
        Err(error) => error!(%error, "reload failed; keeping the current settings"),
    }
}
