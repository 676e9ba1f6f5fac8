//! Writes a broker's resources as a file that `apply` reads.
//!
//! Strings are written as in JSON, which TOML and YAML accept. In their other styles, the escaping of
//! terminal output would change a value.

use anyhow::Result;
use clap::{Args, ValueEnum};
use laneway_client::Client;
use serde_json::{Value, json};

use super::broker::{self, Live};
use super::definitions::{Fields, Key, Kind};
use super::secrets;
use crate::ctl::terminal::note;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file's format; --json also chooses JSON.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Toml)]
    format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Toml,
    #[value(alias = "yml")]
    Yaml,
    Json,
}

impl ExportArgs {
    pub(crate) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let live = broker::read(client, None, false).await?;
        for name in &live.left_out {
            note(&format!(
                "the lane queue or group {name:?} is left out, because a file cannot name it"
            ));
        }
        for (key, _) in &live.duplicates {
            note(&format!(
                "the {key} exists more than once, and only the oldest is exported"
            ));
        }
        let lists = Kind::TOP_LEVEL.map(|kind| (kind, items(&live, kind, "")));
        let mut text = String::new();
        match if json { Format::Json } else { self.format } {
            Format::Toml if live.resources.is_empty() => text += "queues = []\n",
            Format::Toml => lists
                .iter()
                .for_each(|(kind, items)| write_toml(&mut text, *kind, kind.list(), items)),
            Format::Yaml => lists
                .iter()
                .for_each(|(kind, items)| write_yaml(&mut text, *kind, "", items)),
            Format::Json => {
                let root: Value = lists
                    .into_iter()
                    .map(|(kind, items)| (kind.list(), items))
                    .collect();
                text = serde_json::to_string_pretty(&root)? + "\n";
            }
        }
        Ok(text.trim_start().to_owned())
    }
}

/// The resources of one kind and parent, with their children inside.
fn items(live: &Live, kind: Kind, parent: &str) -> Vec<Value> {
    let first = Key {
        kind,
        parent: parent.to_owned(),
        name: String::new(),
    };
    let resources = live
        .resources
        .range(first..)
        .take_while(|(key, _)| key.kind == kind && key.parent == parent);
    let mut list = Vec::new();
    for (number, (key, resource)) in (1..).zip(resources) {
        let mut fields = resource.fields.clone();
        // With these defaults in the file, a later apply would resume a pause or turn encryption off.
        fields.retain(|name, value| !matches!(&**name, "paused" | "encryptionEnabled") || *value != false);
        for (field, slot) in secrets::slots(&mut fields) {
            let variable = format!("webhook_{parent}_{number}_{field}")
                .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            *slot = json!({"env": variable.to_ascii_uppercase()});
        }
        if let Some(child) = kind.child()
            && let children = items(live, child, &key.name)
            && !children.is_empty()
        {
            fields.insert(child.list().to_owned(), children.into());
        }
        list.push(fields.into());
    }
    list
}

/// An item's settings, with the one that identifies it first.
fn settings(kind: Kind, item: &Value) -> Vec<(&String, &Value)> {
    let fields = item.as_object().into_iter().flat_map(Fields::iter);
    let mut settings: Vec<_> = fields
        .filter(|(name, _)| kind.child().is_none_or(|child| *name != child.list()))
        .collect();
    settings.sort_by_key(|(name, _)| !kind.identity().contains(&name.as_str()));
    settings
}

fn children(kind: Kind, item: &Value) -> Option<(Kind, &Vec<Value>)> {
    kind.child()
        .and_then(|child| Some((child, item[child.list()].as_array()?)))
}

fn write_toml(text: &mut String, kind: Kind, table: &str, items: &[Value]) {
    for item in items {
        *text += &format!("\n[[{table}]]\n");
        for (name, value) in settings(kind, item) {
            // A filter can hold what TOML has no form for, so it can also be given as JSON text.
            let value = inline_toml(value).unwrap_or_else(|| Value::from(value.to_string()).to_string());
            *text += &format!("{name} = {value}\n");
        }
        if let Some((child, items)) = children(kind, item) {
            write_toml(text, child, &format!("{table}.{}", child.list()), items);
        }
    }
}

fn inline_toml(value: &Value) -> Option<String> {
    let member = |(name, value): (&String, &Value)| {
        let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric());
        let name = if is_bare {
            name.clone()
        } else {
            json!(name).to_string()
        };
        Some(format!("{name} = {}", inline_toml(value)?))
    };
    Some(match value {
        Value::Null => return None,
        Value::Number(number) if number.is_u64() => number.as_i64()?.to_string(),
        Value::Array(items) => format!(
            "[{}]",
            items
                .iter()
                .map(inline_toml)
                .collect::<Option<Vec<_>>>()?
                .join(", ")
        ),
        Value::Object(fields) if fields.is_empty() => "{}".to_owned(),
        Value::Object(fields) => format!(
            "{{ {} }}",
            fields.iter().map(member).collect::<Option<Vec<_>>>()?.join(", ")
        ),
        _ => value.to_string(),
    })
}

fn write_yaml(text: &mut String, kind: Kind, indent: &str, items: &[Value]) {
    *text += &format!(
        "{indent}{}:{}\n",
        kind.list(),
        if items.is_empty() { " []" } else { "" }
    );
    for item in items {
        for (index, (name, value)) in settings(kind, item).into_iter().enumerate() {
            *text += &format!(
                "{indent}  {} {name}: {value}\n",
                if index == 0 { '-' } else { ' ' }
            );
        }
        if let Some((child, items)) = children(kind, item) {
            write_yaml(text, child, &format!("{indent}    "), items);
        }
    }
}
