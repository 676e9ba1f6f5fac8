//! `laneway ctl kv`

use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::state::{Json, KvOperation, KvResult};
use serde_json::value::{RawValue, to_raw_value};

use super::{DryRun, JsonArg, Paging, fields, show_page};
use crate::ctl::shown;
use crate::flags;

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// List the namespaces with their numbers of keys.
    Namespaces(Paging),
    /// List the keys of a namespace.
    List {
        namespace: String,
        /// Only keys that start with this.
        #[arg(long)]
        prefix: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a key with its value. Exits 1 if it does not exist.
    Get(KeyArgs),
    /// Write a key.
    #[command(after_help = "Example:\n  laneway ctl kv put flags checkout '{\"on\":true}' --forever")]
    Put {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        value: JsonArg,
        #[command(flatten)]
        expiry: ExpiryArgs,
        /// Fail unless the key has this version. 0 means that it must not exist.
        #[arg(long, value_name = "VERSION")]
        expect: Option<u64>,
    },
    /// Delete a key.
    Delete {
        #[command(flatten)]
        key: KeyArgs,
        /// Fail unless the key has this version.
        #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
        expect: Option<u64>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Add to a number and print the sum. A missing key starts from 0, and only then gets the expiry.
    #[command(allow_negative_numbers = true)]
    Incr {
        #[command(flatten)]
        key: KeyArgs,
        #[arg(default_value = "1", value_parser = number)]
        delta: Json,
        #[command(flatten)]
        expiry: ExpiryArgs,
        /// Fail if the sum would be less.
        #[arg(long, value_parser = number)]
        min: Option<Json>,
        /// Fail if the sum would be more.
        #[arg(long, value_parser = number)]
        max: Option<Json>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    namespace: String,
    key: String,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct ExpiryArgs {
    /// The key expires after this time.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    ttl: Option<u32>,
    /// The key never expires.
    #[arg(long)]
    forever: bool,
}

impl KvCommand {
    pub(crate) fn changes(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Delete { .. } | Self::Incr { .. })
    }

    pub(crate) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::Namespaces(Paging { after, limit }) => {
                let page = client.kv_namespaces(after.as_deref(), *limit).await?;
                show_page(json, &page, ["NAMESPACE", "KEYS"], |row| {
                    [row.name.clone(), row.count.to_string()]
                })
            }
            Self::List {
                namespace,
                prefix,
                paging,
            } => {
                let (prefix, after) = (prefix.as_deref().unwrap_or_default(), paging.after.as_deref());
                let page = client.kv_rows(namespace, prefix, after, paging.limit).await?;
                show_page(json, &page, ["KEY", "VERSION", "EXPIRES", "VALUE"], |row| {
                    let expires = row.expires_at.as_deref().unwrap_or("never").to_owned();
                    [
                        row.key.clone(),
                        row.version.to_string(),
                        expires,
                        text(&row.value).to_owned(),
                    ]
                })
            }
            Self::Get(key) => shown(json, &key.call(client, key.operation("get")).await?, describe),
            Self::Put {
                key,
                value,
                expiry,
                expect,
            } => {
                let mut put = expiry.add_to(key.operation("put"))?;
                (put.value, put.expect) = (Some(value.parse()?), raw(*expect)?);
                shown(json, &key.call(client, put).await?, |result| {
                    format!("wrote version {}\n", result.version.unwrap_or_default())
                })
            }
            Self::Delete { key, expect, dry_run } => {
                let mut operation = key.operation(if expect.is_some() { "check" } else { "get" });
                operation.expect = raw(*expect)?;
                key.call(client, operation.clone()).await?;
                if let Some(output) = dry_run.stops(&format!("delete {key}"), json, yes)? {
                    return Ok(output);
                }
                operation.op = Some("delete".to_owned());
                shown(json, &key.call(client, operation).await?, |_| {
                    format!("deleted {key}\n")
                })
            }
            Self::Incr {
                key,
                delta,
                expiry,
                min,
                max,
            } => {
                let mut incr = expiry.add_to(key.operation("incr"))?;
                (incr.delta, incr.min, incr.max) = (Some(delta.clone()), min.clone(), max.clone());
                shown(json, &key.call(client, incr).await?, |result| {
                    format!("{}\n", text(&result.value))
                })
            }
        }
    }
}

impl KeyArgs {
    fn operation(&self, op: &str) -> KvOperation {
        KvOperation {
            op: Some(op.to_owned()),
            ns: Some(self.namespace.clone()),
            key: Some(self.key.clone()),
            ..KvOperation::default()
        }
    }

    /// Fails if the key is missing or a condition does not hold.
    async fn call(&self, client: &Client, operation: KvOperation) -> Result<KvResult> {
        let result = client.kv_call(&operation).await?;
        ensure!(result.found != Some(false), "there is no {self}");
        let version = result.version.unwrap_or_default();
        match result.reason.as_deref() {
            None => Ok(result),
            Some("absent") => bail!("there is no {self}"),
            Some("limit") => bail!(
                "{self} stays at {}: the sum would be out of bounds",
                text(&result.value)
            ),
            Some("type") => bail!("{self} is not a number; nothing was changed"),
            Some(_) => bail!("{self} has version {version}; nothing was changed"),
        }
    }
}

impl std::fmt::Display for KeyArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "key {:?} in namespace {:?}", self.key, self.namespace)
    }
}

impl ExpiryArgs {
    fn add_to(&self, mut operation: KvOperation) -> Result<KvOperation> {
        (operation.ttl_seconds, operation.forever) = (raw(self.ttl.map(u64::from))?, Some(self.forever));
        Ok(operation)
    }
}

fn describe(found: &KvResult) -> String {
    let about = fields([
        ("version", &found.version.unwrap_or_default().to_string()),
        ("updated", found.updated_at.as_deref().unwrap_or_default()),
        (
            "expires",
            found.expires_at.clone().flatten().as_deref().unwrap_or("never"),
        ),
    ]);
    format!("{about}\n{}\n", text(&found.value))
}

/// Keeps the digits as typed, because counters are exact in decimal.
fn number(text: &str) -> Result<Json, &'static str> {
    let checked = text
        .parse::<serde_json::Number>()
        .and_then(|_| serde_json::from_str(text));
    checked.map_err(|_| "expected a number, such as 1, -5 or 0.25")
}

fn raw(number: Option<u64>) -> Result<Option<Json>> {
    Ok(number.as_ref().map(to_raw_value).transpose()?)
}

fn text(value: &Option<Json>) -> &str {
    value.as_deref().map_or("", RawValue::get)
}
