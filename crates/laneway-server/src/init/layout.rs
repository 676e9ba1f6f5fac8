//! The addresses and configuration files of a new cluster.

use std::fmt::Write as _;

use anyhow::{Result, anyhow};
use toml::Value;
use url::Host;

const PEER_PORT_OFFSET: u32 = 1000;

pub(super) struct Member {
    pub(super) node: u16,
    pub(super) host: Host,
    /// For HTTP.
    pub(super) port: u32,
}

pub(super) fn members(hosts: &[String], first_port: u16) -> Result<Vec<Member>> {
    let mut members: Vec<Member> = Vec::new();
    for (node, text) in (1..=u16::MAX).zip(hosts) {
        let text = text.trim();
        let host = text
            .parse()
            .map(Host::Ipv6)
            .or_else(|_| Host::parse(text))
            .map_err(|_| {
                anyhow!("--hosts takes host names or IP addresses without a scheme or port, not {text:?}")
            })?;
        let host = match host {
            Host::Domain(name) if name == "localhost" => Host::Ipv4(std::net::Ipv4Addr::LOCALHOST),
            host => host,
        };
        let previous = members.iter().rfind(|member| member.host == host);
        let port = previous.map_or_else(|| first_port.into(), |member| member.port + 1);
        members.push(Member { node, host, port });
    }
    Ok(members)
}

pub(super) fn cluster_file(name: &str, partitions: u16, members: &[Member]) -> String {
    let mut text = format!(
        "# The same on every node.\nname = {}\npartitions = {partitions}\n",
        Value::from(name)
    );
    for Member { node, host, port } in members {
        let peer = Value::from(format!("{host}:{}", port + PEER_PORT_OFFSET));
        let _ = write!(text, "\n[[nodes]]\nnode = {node}\npeer = {peer}\n");
    }
    text
}

impl Member {
    /// `id` tells the cluster's bootstrap files from those of other clusters in a shared directory.
    pub(super) fn node_file(&self, id: &str) -> String {
        let Self { node, host, port } = self;
        let interface = match host {
            Host::Ipv4(address) if address.is_loopback() => host.to_string(),
            Host::Ipv6(address) if address.is_loopback() => host.to_string(),
            Host::Ipv6(_) => "[::]".to_owned(),
            Host::Ipv4(_) | Host::Domain(_) => "0.0.0.0".to_owned(),
        };
        let peer_port = port + PEER_PORT_OFFSET;
        format!(
            r#"# Paths are relative to this file.
cluster_file = "cluster.toml"
node = {node}
listen = "{interface}:{port}"
peer_listen = "{interface}:{peer_port}"
data_dir = "data"
# Created at the first start. It keeps nodes without their volumes from forming a new, empty cluster.
bootstrap_file = "bootstrapped-{id}-{node}"
master_key_file = "master.key"
encryption_key_file = "encryption.key"

[http]
api_keys = true

[tls]
cert_file = "tls.crt"
key_file = "tls.key"
ca_file = "ca.crt"
"#
        )
    }
}
