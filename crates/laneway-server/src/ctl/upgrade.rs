//! `laneway ctl cluster features` and `finalize`.

use anyhow::Result;
use laneway_client::Client;
use laneway_client::wire::FeaturesResponse;

use super::shown;
use super::table::Table;

pub(super) const FINALIZE_DUE: &str =
    "all nodes are upgraded; laneway ctl cluster finalize enables the new features and ends rollback";

pub(super) async fn features(client: &Client, json: bool) -> Result<String> {
    shown(json, &client.features().await?, describe)
}

pub(super) async fn finalize(client: &Client, json: bool) -> Result<String> {
    shown(json, &client.finalize_upgrade_with_notes().await?, |done| {
        let notes: String = done.notes.iter().map(|note| format!("{note}\n")).collect();
        format!(
            "the cluster is at feature level {}, the highest that its nodes offer\n{notes}",
            done.level
        )
    })
}

/// Whether every member offers a level above the cluster's.
pub(super) fn is_finalize_due(features: &FeaturesResponse) -> bool {
    let lowest_offer = features.nodes.iter().map(|node| node.level_max).min().flatten();
    lowest_offer > Some(features.level)
}

fn describe(features: &FeaturesResponse) -> String {
    let FeaturesResponse { level, nodes } = features;
    let mut table = Table::new(["NODE", "VERSION", "LEVELS"]);
    for node in nodes {
        let levels = node
            .level_min
            .zip(node.level_max)
            .map(|(min, max)| format!("{min} to {max}"));
        table.whole_row([
            node.node.to_string(),
            node.version.as_deref().unwrap_or("-").to_owned(),
            levels.or_else(|| node.error.clone()).unwrap_or_default(),
        ]);
    }
    let state = if nodes.iter().any(|node| node.level_min > Some(*level)) {
        "finalizing has begun; if this lasts, run laneway ctl cluster finalize again"
    } else if nodes.iter().any(|node| node.error.is_some()) {
        "some nodes did not respond"
    } else if nodes.iter().any(|node| node.level_max != nodes[0].level_max) {
        "some nodes are not upgraded yet"
    } else if is_finalize_due(features) {
        FINALIZE_DUE
    } else {
        "finalized"
    };
    format!("feature level {level}: {state}\n\n{table}")
}
