//! `laneway ctl cluster operations` and `cancel`.

use anyhow::{Result, bail};
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::cluster_operations::{ClusterOperation, ClusterOperations};
use laneway_node::cluster::OperationId;

use crate::ctl::shown;
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::confirm;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  laneway ctl cluster cancel\n  laneway ctl cluster cancel add-node-4")]
pub(in crate::ctl) struct CancelArgs {
    /// An id from `cluster operations`, or a kind such as backup. Not needed if only one operation is
    /// running.
    #[arg(value_name = "OPERATION")]
    words: Vec<String>,
}

impl CancelArgs {
    async fn choose(&self, client: &Client) -> Result<ClusterOperation> {
        let wanted = self.words.join("-").to_ascii_lowercase().replace('_', "-");
        let id = OperationId::parse(&wanted).map(|id| id.to_string());
        let mut running = client.cluster_operations().await?.operations;
        let all = ids(&running);
        running.retain(|one| wanted.is_empty() || one.kind == wanted || id.as_ref() == Some(&one.id));
        // An automatic rebalance is listed, but is never what the caller means if there is a choice.
        if running.iter().any(|one| one.on_cancel.is_some()) {
            running.retain(|one| one.on_cancel.is_some());
        }
        match &running[..] {
            [only] => Ok(only.clone()),
            [] if all.is_empty() => bail!("no operation is running"),
            [] => bail!("{wanted} is not running; these are: {all}"),
            _ => bail!("name the operation to cancel: {}", ids(&running)),
        }
    }

    /// It asks here, so that the operation that was confirmed is the one that is cancelled.
    pub(super) async fn run(&self, client: &Client, json: bool, asks: bool) -> Result<String> {
        let chosen = self.choose(client).await?;
        if let Some(effect) = chosen.on_cancel.as_ref().filter(|_| asks) {
            confirm(&format!("Cancel {}? Then {effect}.", chosen.id))?;
        }
        shown(
            json,
            &client.cancel_cluster_operation(&chosen.id).await?,
            |cancelled| {
                let effect = cancelled.on_cancel.as_deref().unwrap_or_default();
                masked(&format!("cancelled {}: {effect}", cancelled.id)) + "\n"
            },
        )
    }
}

pub(super) async fn list(client: &Client, json: bool) -> Result<String> {
    shown(json, &client.cluster_operations().await?, table)
}

fn table(running: &ClusterOperations) -> String {
    if running.operations.is_empty() {
        return "no operation is running\n".to_owned();
    }
    let mut table = Table::new(["OPERATION", "WAITING FOR", "IF CANCELLED"]);
    for one in &running.operations {
        let effect = one.on_cancel.as_deref().unwrap_or("cannot be cancelled");
        table.whole_row([one.id.clone(), one.waiting_for.clone(), effect.to_owned()]);
    }
    table.to_string()
}

fn ids(operations: &[ClusterOperation]) -> String {
    let ids: Vec<_> = operations.iter().map(|one| one.id.as_str()).collect();
    ids.join(", ")
}
