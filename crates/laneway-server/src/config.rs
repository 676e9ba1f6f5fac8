//! Configuration: two TOML files, read once, checked once, passed as an argument.
//!
//! `raw` has the files as written. `Setup` is what they mean, with every range proven.

use std::io;
use std::path::{Path, PathBuf};

pub(crate) use keys::{DevKey, MASTER_KEY_FILE, read_master_keys};
pub use keys::{ENCRYPTION_KEY_FILE, own_key};
pub(crate) use parse::{decode, in_plain_words};
pub(crate) use setup::Setup;
pub(crate) use sources::Sources;

mod archive;
mod bootstrap;
mod check;
mod convert;
mod jwt;
mod keys;
pub(crate) mod overrides;
pub(crate) mod parse;
mod peers;
pub(crate) mod raw;
mod setup;
mod sources;
mod sqs;
mod tls;
pub(crate) mod tyo;
pub(crate) mod values;

/// Where a node listens unless told otherwise.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6632";

/// Where a node keeps its data unless told otherwise.
pub const DATA_DIR_DEFAULT: &str = "laneway-data";

/// Why a configuration is refused. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("{}: {reason}: {remedy}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not; part of the message, so no source of it.
        reason: io::Error,
        /// What to do.
        remedy: String,
    },
    /// A file is no configuration.
    #[error("{}:{line}: {message}; see docs/configuration.md", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// From 1.
        line: usize,
        /// What the parser says, behind the key if it is about a value.
        message: String,
    },
    /// A file is a configuration, but the other one.
    #[error("{}: this is a {is}, not a {wanted}: give the {wanted}, {which}", path.display())]
    OtherFile {
        /// The file.
        path: PathBuf,
        /// What it is.
        is: &'static str,
        /// What was wanted.
        wanted: &'static str,
        /// How that one is found.
        which: &'static str,
    },
    /// A value is out of its range.
    #[error("{}: {key} = {value}: it must be {wanted}", path.display())]
    Value {
        /// The file.
        path: PathBuf,
        /// Dotted key.
        key: &'static str,
        /// As given.
        value: String,
        /// The range.
        wanted: String,
    },
}

/// For the fuzzer: parses `text` as each of the two files, checks what parses, and returns the errors.
pub fn fuzz_files(text: &str) -> Vec<ConfigError> {
    let (path, mut errors) = (Path::new("x.toml"), Vec::new());
    let cluster = parse::cluster_file(path, text).map_err(|error| errors.push(error));
    let node = parse::node_file(path, text).map_err(|error| errors.push(error));
    if cluster.is_ok() || node.is_ok() {
        let (cluster, node) = (cluster.unwrap_or_default(), node.unwrap_or_default());
        errors.extend(Setup::check(&cluster, path, &node, path).err());
    }
    errors
}

#[cfg(test)]
mod tests;
