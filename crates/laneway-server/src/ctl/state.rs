//! `laneway ctl kv`, `lock`, `timer` and `stream`, and what they share.

pub(super) mod kv;
pub(super) mod lock;
pub(super) mod stream;
pub(super) mod timer;

use anyhow::{Context, Result};
use clap::Args;
use laneway_client::Page;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::table::{Table, masked};
use super::{shown, terminal};

#[derive(Debug, Args)]
pub(crate) struct Paging {
    /// Maximum number of rows.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Start after this row, as the previous page names it.
    #[arg(long, allow_hyphen_values = true)]
    after: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct JsonArg {
    /// Any JSON value.
    #[arg(value_name = "JSON", allow_negative_numbers = true)]
    content: String,
    /// The value is plain text; store it as a JSON string.
    #[arg(long)]
    text: bool,
}

impl JsonArg {
    fn parse(&self) -> Result<Box<RawValue>> {
        if self.text {
            return Ok(to_raw_value(&self.content)?);
        }
        serde_json::from_str(self.content.trim_start_matches('\u{feff}'))
            .context("the value is not JSON; fix it, or use --text for plain text")
    }
}

#[derive(Debug, Args)]
pub(crate) struct DryRun {
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
}

impl DryRun {
    /// Asks a person whether to do `action`. In a dry run it returns the command's output instead.
    fn stops(&self, action: &str, json: bool, yes: bool) -> Result<Option<String>> {
        if self.dry_run {
            let report = serde_json::json!({"dryRun": true, "action": action});
            return shown(json, &report, |_| format!("would {}\n", masked(action))).map(Some);
        }
        if !yes && terminal::is_interactive() {
            terminal::confirm(&format!("Really {}?", masked(action)))?;
        }
        Ok(None)
    }
}

fn show_page<T: Serialize, const N: usize>(
    json: bool,
    page: &Page<T>,
    headings: [&str; N],
    cells: impl Fn(&T) -> [String; N],
) -> Result<String> {
    shown(json, page, |page| {
        table(&page.rows, headings, &cells) + &more(page.next_after.as_deref())
    })
}

fn table<T, const N: usize>(rows: &[T], headings: [&str; N], cells: impl Fn(&T) -> [String; N]) -> String {
    let mut table = Table::new(headings);
    rows.iter().for_each(|row| table.row(cells(row)));
    table.to_string()
}

fn more(after: Option<&str>) -> String {
    // Single quotes, so that a shell expands nothing in a pasted key.
    let quoted = after.map(|after| masked(after).replace('\'', r"'\''"));
    quoted.map_or_else(String::new, |after| {
        format!("more rows may follow: --after '{after}'\n")
    })
}

/// One row for each label, with nothing cut.
fn fields<const N: usize>(fields: [(&str, &str); N]) -> String {
    let line =
        |(label, value): (&str, &str)| format!("{label:12}{}", masked(value)).trim_end().to_owned() + "\n";
    fields.map(line).concat()
}
