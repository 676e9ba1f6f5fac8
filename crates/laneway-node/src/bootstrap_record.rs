//! The evidence, outside the data directory, that a cluster has been bootstrapped. Without it, nodes that all
//! start without their volumes look like a new cluster, whose data would vanish when the volumes return.

use std::io;
use std::path::{Path, PathBuf};

use laneway_replica::options::NodeSettings;
use laneway_storage::vfs::Vfs;

const CONTENT: &str =
    "This node has belonged to a Laneway cluster. While this file exists, no new cluster is bootstrapped.\n";

/// The settings that forbid a second bootstrap, and the files that were found at the start.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapRecord {
    may_bootstrap: bool,
    places: Vec<PathBuf>,
    found: Vec<PathBuf>,
}

impl BootstrapRecord {
    /// Blocking.
    pub(crate) fn read(vfs: &dyn Vfs, settings: &NodeSettings) -> Self {
        let places = settings.bootstrap_files.clone();
        // A place that cannot be read could not have been written either.
        let exists = |file: &&PathBuf| vfs.exists(file).unwrap_or(false);
        Self {
            may_bootstrap: settings.may_bootstrap,
            found: places.iter().filter(exists).cloned().collect(),
            places,
        }
    }

    pub(crate) fn forbids_bootstrap(&self) -> bool {
        !self.may_bootstrap || !self.found.is_empty()
    }

    /// Why this node refuses a bootstrap, and what an operator can do. `None` if it allows one.
    pub(crate) fn refusal(&self) -> Option<String> {
        if !self.may_bootstrap {
            return Some(refusal("bootstrap = false", "set bootstrap = true on every node"));
        }
        let files = Vec::from_iter(self.found.iter().map(|file| file.display().to_string())).join(" and ");
        let undo = "delete that file and the bootstrap_file of every other node";
        (!files.is_empty()).then(|| refusal(&files, undo))
    }

    /// Fails unless a bootstrap could be recorded, or none needs to be. Blocking.
    pub(crate) fn check_writable(&self, vfs: &dyn Vfs) -> Result<(), String> {
        self.at_first_writable(|file| {
            let probe = file.with_added_extension("tmp");
            write(vfs, &probe).and_then(|()| vfs.remove(&probe))
        })
    }

    /// Records that this node belongs to a cluster. A failure is only logged, because the node has its data,
    /// and the next start tries again. Blocking.
    pub(crate) fn save(&self, vfs: &dyn Vfs) {
        if let Err(error) = self.at_first_writable(|file| write(vfs, file)) {
            tracing::error!(error, "this node cannot prevent a second bootstrap");
        }
    }

    fn at_first_writable(&self, write: impl Fn(&Path) -> io::Result<()>) -> Result<(), String> {
        if self.places.is_empty() || self.forbids_bootstrap() {
            return Ok(());
        }
        let mut errors = Vec::new();
        for file in &self.places {
            match write(file) {
                Ok(()) => return Ok(()),
                Err(error) => errors.push(format!("{}: {error}", file.display())),
            }
        }
        Err(format!(
            "cannot write bootstrap_file ({}); set it to a writable path that outlives the data volume, or make it empty and set bootstrap = false after the first start",
            errors.join(", ")
        ))
    }
}

/// The refusal of a node that only knows that these peers refuse.
pub(crate) fn refusal_of_peers(peers: &str) -> String {
    refusal(peers, "follow the message in the log there")
}

fn refusal(evidence: &str, undo: &str) -> String {
    format!(
        "no node has data, but according to {evidence} this cluster was bootstrapped before. \
         Mount the data volumes and restart the nodes, or empty one node's data directory and run laneway restore there. \
         To start a new, empty cluster on purpose, {undo}, and restart the nodes"
    )
}

/// Only the file's existence counts, so a torn write does no harm.
fn write(vfs: &dyn Vfs, file: &Path) -> io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    vfs.create_dir_all(dir)?;
    if vfs.exists(file)? {
        vfs.remove(file)?;
    }
    let out = vfs.create(file)?;
    out.write_at(CONTENT.as_bytes(), 0)?;
    out.sync_data()?;
    vfs.sync_dir(dir)
}
