//! `laneway ctl tyo`: signed commands to a node's tyo-mq port.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::table::{Table, masked};
use crate::config::tyo::ADMIN_TOKEN_VARIABLE;

#[derive(Debug, Args)]
pub(super) struct TyoArgs {
    /// A node's tyo-mq address. These commands do not use --url.
    #[arg(
        long,
        global = true,
        env = "LANEWAY_TYO_URL",
        default_value = "127.0.0.1:17352"
    )]
    tyo_url: String,
    /// The token that signs the command.
    #[arg(long, global = true, env = ADMIN_TOKEN_VARIABLE, hide_env_values = true)]
    admin_token: Option<String>,
    /// Only this realm's dead letters.
    #[arg(long, global = true)]
    realm: Option<String>,
    #[command(subcommand)]
    command: TyoCommand,
}

#[derive(Debug, Subcommand)]
enum TyoCommand {
    /// Show each realm's clients and messages.
    Stats,
    /// List dead letters, oldest first.
    List,
    /// Queue a dead letter for its consumer again.
    Replay { id: String },
    /// Delete a dead letter.
    Discard { id: String },
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    ok: bool,
    message: String,
    stats: Value,
    entries: Vec<Entry>,
    truncated: bool,
    new_msg_id: String,
}

#[derive(Deserialize)]
struct Entry {
    id: String,
    realm: String,
    event: String,
    consumer: String,
    reason: String,
}

impl TyoArgs {
    pub(super) fn question(&self) -> Option<String> {
        let TyoCommand::Discard { id } = &self.command else {
            return None;
        };
        Some(format!("Delete the dead letter {id:?}?"))
    }

    pub(super) fn changes(&self) -> bool {
        matches!(
            self.command,
            TyoCommand::Replay { .. } | TyoCommand::Discard { .. }
        )
    }

    pub(super) async fn run(&self, ca_file: Option<&Path>, timeout: Duration, json: bool) -> Result<String> {
        let token = self
            .admin_token
            .as_deref()
            .with_context(|| format!("pass --admin-token or set {ADMIN_TOKEN_VARIABLE}"))?;
        let (command, id) = match &self.command {
            TyoCommand::Stats => ("stats", None),
            TyoCommand::List => ("dlq_list", None),
            TyoCommand::Replay { id } => ("dlq_replay", Some(id.trim())),
            TyoCommand::Discard { id } => ("dlq_discard", Some(id.trim())),
        };
        let signed = laneway_tyo::sign_command(
            crate::flags::token(token),
            &json!({"command": command, "realm": self.realm, "msg_id": id}),
        );
        let failed = |error| anyhow!("{error}; --tyo-url must be the tyo-mq address of a running node");
        let client = super::trust::client(&self.tyo_url, ca_file)
            .map_err(|error| anyhow!("--tyo-url: {error:#}"))?
            .with_answer_wait(timeout);
        let raw: Box<RawValue> = client.tyo_command(&signed).await.map_err(failed)?;
        let response: Response = serde_json::from_str(raw.get())?;
        ensure!(response.ok, "{}", masked(&response.message));
        Ok(match &self.command {
            _ if json => format!("{raw}\n"),
            TyoCommand::Stats => stats(&response.stats),
            TyoCommand::List => dead_letters(response),
            TyoCommand::Replay { .. } => format!("replayed as {}\n", masked(&response.new_msg_id)),
            TyoCommand::Discard { .. } => "discarded, if it existed\n".to_owned(),
        })
    }
}

fn stats(stats: &Value) -> String {
    let mut table = Table::new([
        "REALM",
        "PRODUCERS",
        "CONSUMERS",
        "SUBSCRIPTIONS",
        "QUEUED",
        "DEAD LETTERS",
    ]);
    for (name, realm) in stats["realms"].as_object().into_iter().flatten() {
        table.row([
            name.clone(),
            realm["producers"]["online"].to_string(),
            realm["consumers"]["online"].to_string(),
            realm["subscriptions"].to_string(),
            realm["queued"].to_string(),
            realm["dlq"].to_string(),
        ]);
    }
    table.to_string()
}

fn dead_letters(response: Response) -> String {
    let mut table = Table::new(["ID", "REALM", "EVENT", "CONSUMER", "REASON"]);
    for entry in response.entries {
        table.row([entry.id, entry.realm, entry.event, entry.consumer, entry.reason]);
    }
    format!(
        "{table}{}",
        if response.truncated {
            "more dead letters are not shown\n"
        } else {
            ""
        }
    )
}
