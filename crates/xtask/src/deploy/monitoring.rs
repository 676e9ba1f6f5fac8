//! The alert rules and the dashboard.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{items, output, text};
use crate::repo::{self, say};

const DIR: &str = "cluster-config/monitoring";

pub(super) fn lint(scratch: &Path) -> Result<()> {
    let dir = Path::new(DIR);
    // promtool parses the dashboard's queries if they come as rules.
    let dashboard: Value = serde_json::from_str(&repo::read(&dir.join("dashboard.json"))?)?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let rules = targets.enumerate().map(|(at, target)| {
        json!({"record": format!("query{at}"), "expr": text(&target["expr"]).replace("$__rate_interval", "1m")})
    });
    let queries = scratch.join("queries.json");
    fs::write(
        &queries,
        json!({"groups": [{"name": "dashboard", "rules": rules.collect::<Value>()}]}).to_string(),
    )?;
    for (args, file) in [
        (["check", "config"], dir.join("prometheus.yaml")),
        (["test", "rules"], dir.join("alerts.test.yaml")),
        (["check", "rules"], queries),
    ] {
        output(repo::command("promtool").args(args).arg(file))?;
    }
    Ok(())
}

/// Every metric that the files name must have a sample in `scraped`.
pub(super) fn check_names(scraped: &str) -> Result<()> {
    let served: BTreeSet<_> = scraped
        .lines()
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    for file in ["alerts.yaml", "dashboard.json"] {
        let source = repo::read(&Path::new(DIR).join(file))?;
        let words = source.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<_> = words.filter(|word| word.starts_with("laneway_")).collect();
        ensure!(
            named.is_subset(&served),
            "{file} names metrics that no node serves: {:?}",
            &named - &served
        );
        say(format_args!("{file}: all {} metrics exist", named.len()));
    }
    Ok(())
}
