//! A directory with the files of a cluster, and the commands that its operator runs there.

use std::path::{Path, PathBuf};

use laneway_rig::{Cluster, ClusterOptions};
use tempfile::TempDir;

use crate::broker::{Broker, PATIENT_ELECTIONS, expect_exit, laneway, outcome, temp_dir};

/// It has the files `1.toml`, `2.toml`, ... whose data is in `1/`, `2/`, ...
pub(crate) struct Site(TempDir);

impl Site {
    pub(crate) fn new(nodes: &[u16], cluster_lines: &str, node_lines: &str) -> Self {
        let site = Self(temp_dir());
        let standalone = nodes.len() == 1;
        let elections = if standalone { "" } else { PATIENT_ELECTIONS };
        let options = ClusterOptions {
            nodes,
            standalone,
            small_wal_segments: true,
            cluster_settings: &format!("{elections}{cluster_lines}"),
            node_settings: &format!("listen = '127.0.0.1:0'\n{node_lines}"),
            ..ClusterOptions::default()
        };
        Cluster::write(site.dir(), options).unwrap();
        site
    }

    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    #[track_caller]
    pub(crate) fn start(&self, node: u16) -> Broker {
        Broker::node(self.dir(), node)
    }

    /// Returns the exit code and all output of a command line.
    pub(crate) fn try_run(&self, line: &str) -> (Option<i32>, String) {
        outcome(laneway().current_dir(self.dir()).args(line.split(' ')))
    }

    /// Runs a command line, which must exit with `code` and print `expected`.
    #[track_caller]
    pub(crate) fn run(&self, line: &str, code: i32, expected: &str) -> String {
        let mut command = laneway();
        command.current_dir(self.dir()).args(line.split(' '));
        expect_exit(&mut command, code, expected)
    }
}
