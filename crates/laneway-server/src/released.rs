//! The types and entry points of earlier releases that [`Setup`] supersedes. Programs still use them, so they
//! never change.

pub(crate) mod raw;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use laneway_client::Downloader;
use laneway_http::{HttpOptions, HttpSettings};
use laneway_node::NodeOptions;

use self::raw::{RawCluster, RawNode, successor};
use crate::config::{ConfigError, Setup, Sources};
use crate::run::run_and_notify;

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where to listen.
    pub listen: SocketAddr,
    /// The node.
    pub node: NodeOptions,
    /// Its gateway.
    pub http: HttpOptions,
    /// Where the keys that tokens are signed with are fetched; empty when they are not.
    pub jwt_keys_url: String,
    /// It has an encryption key of its own in its data directory, which is made when there is none.
    pub own_key: bool,
}

impl Config {
    /// Reads a node's file and the cluster file that it names.
    pub fn load(node_file: &Path) -> Result<Self, ConfigError> {
        let sources = Sources::file_only(node_file);
        let merged = sources.merge()?;
        let setup = Setup::from_merged(&sources, &merged)?;
        // `Config` cannot carry this setting, and dropping it would turn authentication off.
        if setup.http.api_keys {
            return Err(ConfigError::Value {
                path: node_file.to_owned(),
                key: "http.api_keys",
                value: "true".to_owned(),
                wanted: "false outside `laneway serve`".to_owned(),
            });
        }
        Ok(Self::of(setup, merged.node.http.jwt_keys_url))
    }

    /// Proves every range. The paths are for messages and for paths relative to the node's file.
    pub fn check(
        raw_cluster: &RawCluster,
        cluster_file: &Path,
        raw_node: &RawNode,
        node_file: &Path,
    ) -> Result<Self, ConfigError> {
        let setup = Setup::check(
            &successor(raw_cluster),
            cluster_file,
            &successor(raw_node),
            node_file,
        )?;
        Ok(Self::of(setup, raw_node.http.jwt_keys_url.clone()))
    }

    /// A one-node configuration with every default. `partitions` 0 takes those of an existing data directory.
    pub fn dev(data_dir: PathBuf, partitions: u16, listen: SocketAddr) -> Self {
        Self::of(Setup::dev(data_dir, partitions, listen), String::new())
    }

    fn of(setup: Setup, jwt_keys_url: String) -> Self {
        Self {
            listen: setup.listen,
            node: setup.node.into(),
            http: setup.http.into(),
            jwt_keys_url,
            own_key: setup.own_key,
        }
    }
}

impl From<Config> for Setup {
    fn from(config: Config) -> Self {
        let http = (config.http, HttpSettings::default()).into();
        Self {
            own_key: config.own_key,
            jwks: Downloader::new(&config.jwt_keys_url),
            ..Self::new(config.listen, config.node.into(), http)
        }
    }
}

/// Runs a node until SIGTERM or SIGINT, or, with `until_input_ends`, until standard input ends: a parent
/// process holds the other end, which closes however the parent dies.
///
/// Errors: one line that says why the node did not start and what to do.
pub fn run(config: Config, until_input_ends: bool) -> anyhow::Result<()> {
    run_and_notify(config.into(), until_input_ends, &|_| ())
}

pub(crate) mod dev {
    use crate::dev::{DevNodes, Startup, run_with};

    /// Runs the nodes until SIGTERM or SIGINT.
    ///
    /// Errors: one line that says why nothing was started and what to do.
    pub fn run(options: &DevNodes) -> anyhow::Result<()> {
        run_with(options, None, None, &Startup::default())
    }
}
