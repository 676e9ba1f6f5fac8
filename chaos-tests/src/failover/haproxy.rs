//! One address for all nodes: HAProxy on loopback, which acts like the Helm chart's Service.
//!
//! It balances TCP connections and uses the chart's readiness probe. Like a Service, it leaves the open
//! connections of an unready node alone. It can also act as an HTTP proxy that buffers, and so hides the
//! heartbeats of long polls.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use laneway_rig::{Process, free_port};

use crate::cluster::nodes::Nodes;

const CHART: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../cluster-config/helm/laneway/templates/statefulset.yaml"
);

pub(super) struct Haproxy {
    pub(super) url: String,
    _process: Process,
}

impl Haproxy {
    pub(super) fn start(binary: &Path, nodes: &Nodes, is_buffering: bool, dir: &Path) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let mode = if is_buffering {
            "http\n http-response wait-for-body time 5m"
        } else {
            "tcp"
        };
        let mut config = format!(
            "global\n maxconn 400\n nbthread 1\n\
             listen laneway\n bind {address}\n mode {mode}\n balance roundrobin\n option redispatch\n \
             timeout connect 1s\n timeout client 5m\n timeout server 5m\n{}",
            health_check()?
        );
        for (number, node) in (1..).zip(nodes.addresses()) {
            config += &format!(" server node{number} {}\n", node.authority);
        }
        let file = dir.join("haproxy.cfg");
        std::fs::write(&file, config)?;
        let mut command = Command::new(binary);
        let mut process = Process::spawn(command.args(["-db", "-f"]).arg(file), &dir.join("haproxy.log"))?;
        process.wait_until("HAProxy to listen", |_| TcpStream::connect(&address).ok())?;
        Ok(Self {
            url: format!("http://{address}"),
            _process: process,
        })
    }
}

/// The chart's readiness probe in HAProxy's terms.
fn health_check() -> Result<String> {
    let chart = std::fs::read_to_string(CHART).context(CHART)?;
    let value = |key: &str| {
        let probe = chart
            .split_whitespace()
            .skip_while(|word| *word != "readinessProbe:");
        let value = probe
            .skip_while(|word| word.strip_suffix(':') != Some(key))
            .nth(1);
        value.with_context(|| format!("the chart's readiness probe has no {key}"))
    };
    Ok(format!(
        " option httpchk GET {}\n timeout check {}s\n default-server check inter {}s fall {} rise 1\n",
        value("path")?.trim_end_matches(','),
        value("timeoutSeconds")?.parse::<u32>()?,
        value("periodSeconds")?.parse::<u32>()?,
        value("failureThreshold")?.parse::<u32>()?,
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn probe_is_read_from_the_chart() {
        assert!(super::health_check().unwrap().contains("GET /readyz/node\n"));
    }
}
