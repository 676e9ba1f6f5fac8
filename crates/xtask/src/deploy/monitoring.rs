//! The alert rules and the dashboard.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{items, output, text};
use crate::repo::{self, say};

pub(super) const DIR: &str = "cluster-config/monitoring";
const MANUAL_TEST: &str = "production-alert.test.yaml";
const RUNBOOKS: &str = "docs/operations.md";

pub(super) fn lint(scratch: &Path) -> Result<()> {
    let dir = Path::new(DIR);
    check_runbooks(
        &repo::read(&dir.join("alerts.yaml"))?,
        &repo::read(Path::new(RUNBOOKS))?,
    )?;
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
        ("check config", dir.join("prometheus.yaml")),
        ("check config --syntax-only", dir.join("prometheus-tls.yaml")),
        ("test rules", dir.join("alerts.test.yaml")),
        ("test rules", dir.join("slow-alerts.test.yaml")),
        ("test rules", copy_manual_alert(scratch)?),
        ("check rules", queries),
    ] {
        output(repo::command("promtool").args(args.split(' ')).arg(file))?;
    }
    Ok(())
}

/// Puts the rule that the manual shows beside a copy of its test, and returns the path of that.
fn copy_manual_alert(scratch: &Path) -> Result<PathBuf> {
    let page = repo::read(Path::new("docs/production.md"))?;
    let rule = page
        .split_once("cat > alert.yaml <<'END'\n")
        .and_then(|(_, rest)| rest.split_once("END\n"));
    let (rule, _) = rule.context("docs/production.md writes no alert.yaml")?;
    fs::write(scratch.join("alert.yaml"), rule)?;
    let test = scratch.join(MANUAL_TEST);
    fs::write(&test, repo::read(&Path::new(DIR).join(MANUAL_TEST))?)?;
    Ok(test)
}

/// Every alert must link to a runbook of its name, and every runbook must have its alert.
fn check_runbooks(rules: &str, manual: &str) -> Result<()> {
    let mut alerts = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap_or_default();
        let link = format!("runbook_url: {RUNBOOKS}#{}", name.to_lowercase());
        ensure!(
            rule.lines().any(|line| line.trim() == link),
            "the alert {name} lacks the annotation {link}"
        );
        alerts.insert(name);
    }
    let headings = manual.lines().filter_map(|line| line.strip_prefix("### "));
    let runbooks: BTreeSet<_> = headings
        .filter(|heading| heading.starts_with("Laneway"))
        .collect();
    ensure!(
        alerts == runbooks,
        "{RUNBOOKS} lacks the runbooks {:?}, and has no alerts for {:?}",
        &alerts - &runbooks,
        &runbooks - &alerts
    );
    Ok(())
}

/// Every metric that the files name must have a sample in `scraped`, or else be in the generated reference.
pub(super) fn check_names(scraped: &str) -> Result<()> {
    // Some series exist only with a quota or a webhook.
    let reference = repo::read(Path::new("docs/metrics.md"))?;
    let listed = reference
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let sampled = scraped.lines().filter_map(|line| line.split(['{', ' ']).next());
    let served: BTreeSet<_> = sampled.chain(listed).collect();
    for file in ["alerts.yaml", "dashboard.json"] {
        let source = repo::read(&Path::new(DIR).join(file))?;
        let words = source.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<_> = words
            .filter(|word| word.starts_with("laneway_"))
            .map(|name| name.trim_end_matches("_bucket"))
            .collect();
        ensure!(
            named.is_subset(&served),
            "{file} names metrics that no node serves: {:?}",
            &named - &served
        );
        say(format_args!("{file}: all {} metrics exist", named.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_and_runbooks_match() {
        let rules = repo::read(&Path::new(DIR).join("alerts.yaml")).unwrap();
        let manual = repo::read(Path::new(RUNBOOKS)).unwrap();
        check_runbooks(&rules, &manual).unwrap();
        assert!(check_runbooks(&rules.replace("#lanewaydisklow", "#disk"), &manual).is_err());
        assert!(check_runbooks(&rules, &manual.replace("### LanewayDiskLow", "### Disks")).is_err());
        assert!(check_runbooks(&rules, &(manual + "### LanewayOther\n")).is_err());
    }
}
