//! `laneway ctl lock`

use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use laneway_client::Client;
use laneway_client::wire::state::{KvOperation, KvRow, LockHolder, LockOperation, LockResult};
use serde_json::Value;

use super::{DryRun, Paging, show_page, table};
use crate::ctl::shown;

/// A permit is the key `name#slot` here.
const NAMESPACE: &str = "queen-locks";

const HEADINGS: [&str; 6] = ["LOCK", "SLOT", "OWNER", "TOKEN", "SINCE", "EXPIRES"];

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// List the permits that are held.
    List {
        /// Only locks whose names start with this.
        #[arg(long)]
        prefix: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show who holds a lock or semaphore.
    Get { name: String },
    /// Free a stuck permit. Its holder finds out at its next renewal or guarded transaction.
    Release {
        name: String,
        /// The number of the permit. Needed if several are held.
        #[arg(long)]
        slot: Option<u32>,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

impl LockCommand {
    pub(crate) fn changes(&self) -> bool {
        matches!(self, Self::Release { .. })
    }

    pub(crate) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::List { prefix, paging } => {
                let (prefix, after) = (prefix.as_deref().unwrap_or_default(), paging.after.as_deref());
                let page = client.kv_rows(NAMESPACE, prefix, after, paging.limit).await?;
                show_page(json, &page, HEADINGS, row_cells)
            }
            Self::Get { name } => shown(json, &get(client, name).await?, |lock| {
                let holders = lock.holders.as_deref().unwrap_or_default();
                table(holders, HEADINGS, |holder| holder_cells(name, holder))
            }),
            Self::Release { name, slot, dry_run } => {
                let seen = holder(client, name, *slot).await?;
                let owner = seen.owner.as_deref().unwrap_or_default();
                let permit = format!("permit {} of lock {name:?}, held by {owner:?}", seen.slot);
                if let Some(output) = dry_run.stops(&format!("release {permit}"), json, yes)? {
                    return Ok(output);
                }
                shown(json, &release(client, name, &seen).await?, |_| {
                    format!("released {permit}\n")
                })
            }
        }
    }
}

/// Reads the token again, because a stuck holder may have renewed while the question was open.
///
/// It deletes the permit's key, which the broker audits. A release would look like the holder's own.
async fn release(client: &Client, name: &str, seen: &LockHolder) -> Result<LockResult> {
    let changed = "the permit has just changed, and was not released; run the command again";
    let current = holder(client, name, Some(seen.slot)).await?;
    ensure!(
        (&current.owner, &current.since) == (&seen.owner, &seen.since),
        changed
    );
    let delete = KvOperation {
        op: Some("delete".to_owned()),
        ns: Some(NAMESPACE.to_owned()),
        key: Some(format!("{name}#{}", current.slot)),
        expect: Some(serde_json::value::to_raw_value(&current.token.context(changed)?)?),
        ..KvOperation::default()
    };
    ensure!(client.kv_call(&delete).await?.applied == Some(true), changed);
    Ok(LockResult {
        op: "release".to_owned(),
        name: name.to_owned(),
        released: Some(true),
        slot: Some(current.slot),
        ..LockResult::default()
    })
}

async fn holder(client: &Client, name: &str, slot: Option<u32>) -> Result<LockHolder> {
    let mut holders = get(client, name).await?.holders.unwrap_or_default();
    holders.retain(|holder| slot.is_none_or(|slot| slot == holder.slot));
    if holders.len() > 1 {
        bail!(
            "lock {name:?} has {} holders: choose one with --slot",
            holders.len()
        );
    }
    let which = slot.map_or_else(String::new, |slot| format!("permit {slot} of "));
    holders
        .pop()
        .with_context(|| format!("{which}lock {name:?} is not held"))
}

async fn get(client: &Client, name: &str) -> Result<LockResult> {
    Ok(client.lock_call(&operation("get", name)).await?)
}

fn operation(op: &str, name: &str) -> LockOperation {
    LockOperation {
        op: Some(op.to_owned()),
        name: Some(name.to_owned()),
        ..LockOperation::default()
    }
}

fn holder_cells(name: &str, holder: &LockHolder) -> [String; 6] {
    [
        name.to_owned(),
        holder.slot.to_string(),
        holder.owner.clone().unwrap_or_default(),
        holder.token.unwrap_or_default().to_string(),
        holder.since.clone().unwrap_or_default(),
        holder.expires_at.clone().unwrap_or_default(),
    ]
}

/// The KV routes can write any key and value to the namespace.
fn row_cells(row: &KvRow) -> [String; 6] {
    let (name, slot) = row.key.split_once('#').unwrap_or((&row.key, ""));
    let value: Value = serde_json::to_value(&row.value).unwrap_or_default();
    let [owner, since] = ["owner", "since"].map(|field| value[field].as_str().unwrap_or_default());
    let expires = row.expires_at.as_deref().unwrap_or("never");
    [name, slot, owner, &row.version.to_string(), since, expires].map(str::to_owned)
}
