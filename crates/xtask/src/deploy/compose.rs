//! The containers of the Compose file.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::sandbox::Probe;
use super::{Container, fields, items, output, text};
use crate::repo;

pub(super) fn render(image: &Container) -> Result<Vec<Container>> {
    let args = [
        "--file",
        "cluster-config/compose.yaml",
        "config",
        "--format",
        "json",
    ];
    let mut compose = repo::command("docker-compose");
    compose.args(args);
    let unset: Value = serde_json::from_str(&output(compose.env("NODE_MEMORY", ""))?)?;
    ensure!(
        fields(&unset["services"]).all(|(_, service)| service["mem_limit"].is_null()),
        "a default memory limit could shrink existing nodes below their stored state"
    );
    let project: Value = serde_json::from_str(&output(compose.env("NODE_MEMORY", "2g"))?)?;
    let container = |(name, service): (&String, &Value)| {
        let mut container = Container {
            host: name.clone(),
            ..image.clone()
        };
        container
            .env
            .extend(fields(&service["environment"]).map(|(name, value)| (name.clone(), text(value))));
        container.mounts = items(&service["volumes"])
            .map(|volume| text(&volume["target"]))
            .collect();
        let test: Vec<_> = items(&service["healthcheck"]["test"]).map(text).collect();
        ensure!(
            test == ["CMD", "laneway", "ctl", "ready", "--node"],
            "{name}: the health check must be the probe for the node alone"
        );
        ensure!(!service["mem_limit"].is_null(), "{name} has no memory limit");
        container.probes = vec![Probe::Exec(test[2..].to_vec())];
        for port in items(&service["ports"]) {
            container
                .probes
                .push(Probe::Get(format!("http://localhost:{}/readyz", port["target"])));
        }
        Ok(container)
    };
    fields(&project["services"]).map(container).collect()
}
