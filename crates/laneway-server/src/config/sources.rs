//! Merges a node's settings. A flag wins over a variable, a variable over a file, and a file over the
//! default.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::check::Checker;
use super::overrides::{KEYS, Overrides};
use super::raw::{RawClusterFile, RawNodeFile};
use super::{ConfigError, jwt, parse};

/// Stands for the node file in messages when there is none.
const NO_FILE: &str = "configuration";

const HIDDEN: &str = "hidden";

/// The value of a key whose name ends in one of these is never shown.
const SECRET_ENDINGS: [&str; 5] = ["secret", "token", "password", "headers", "key"];

/// Where a node's settings come from.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    file: Option<PathBuf>,
    overrides: Overrides,
}

/// The merged values, not yet validated.
pub(crate) struct Merged {
    pub(crate) node: RawNodeFile,
    pub(super) cluster: RawClusterFile,
    pub(super) cluster_file: PathBuf,
    pub(super) node_text: String,
    cluster_text: String,
}

impl Sources {
    /// The file, the flags and this process's environment.
    pub(crate) fn new(file: Option<PathBuf>, mut overrides: Overrides) -> Self {
        for variable in overrides.add_environment(std::env::vars_os()) {
            tracing::warn!(variable, "ignoring a variable that names no setting");
        }
        Self { file, overrides }
    }

    pub(crate) fn file_only(file: &Path) -> Self {
        Self {
            file: Some(file.to_owned()),
            overrides: Overrides::default(),
        }
    }

    pub(crate) fn node_file(&self) -> &Path {
        self.file.as_deref().unwrap_or_else(|| Path::new(NO_FILE))
    }

    pub(crate) fn merge(&self) -> Result<Merged, ConfigError> {
        let path = self.node_file();
        let node_text = match &self.file {
            Some(file) => parse::read(file, "give the path of a readable TOML file")?,
            None => String::new(),
        };
        let node = parse::node_file(path, &node_text)?;
        let mut node = self.overrides.apply(node)?;
        let (key, checker) = ("cluster_file", Checker { path });
        if !self.sets(&node_text, jwt::ROLE_CLAIMS) {
            jwt::default_role_claims(&mut node.http, &checker)?;
        }
        let is_named = self.file.is_some() || self.overrides.origin(key).is_some();
        let (cluster_file, cluster_text) = if is_named {
            (
                checker.resolve(key, &node.cluster_file)?,
                checker.read(key, &node.cluster_file)?,
            )
        } else {
            (path.to_owned(), String::new())
        };
        let cluster = parse::cluster_file(&cluster_file, &cluster_text)?;
        Ok(Merged {
            node,
            cluster: self.overrides.apply(cluster)?,
            cluster_file,
            node_text,
            cluster_text,
        })
    }

    /// Whether the node's file, a flag or a variable gives `key`.
    pub(super) fn sets(&self, node_text: &str, key: &str) -> bool {
        self.overrides.origin(key).is_some() || parse::has_key(self.node_file(), node_text, key)
    }

    /// Makes an error name the flag or variable that gave the invalid value.
    pub(super) fn attribute(&self, mut error: ConfigError) -> ConfigError {
        if let ConfigError::Value { path, key, .. } = &mut error {
            // `[[nodes]]` and `nodes.peer` are both set as `nodes`.
            let table = key.trim_matches(['[', ']']).split('.').next().unwrap_or_default();
            if let Some(origin) = self
                .overrides
                .origin(key)
                .or_else(|| self.overrides.origin(table))
            {
                *path = origin.into();
            }
        }
        error
    }

    /// One line per key, with its value and source. Secrets are left out.
    pub(crate) fn describe(&self) -> Result<String, ConfigError> {
        let merged = self.merge()?;
        let parts = [
            (
                json!(merged.cluster),
                merged.cluster_file.as_path(),
                &merged.cluster_text,
            ),
            (json!(merged.node), self.node_file(), &merged.node_text),
        ];
        let mut lines = String::new();
        for key in KEYS.iter() {
            for (tree, file, text) in &parts {
                let Some(value) = tree.pointer(&key.pointer()) else {
                    continue;
                };
                let source = match self.overrides.origin(&key.name) {
                    Some(origin) => origin.to_owned(),
                    None if parse::has_key(file, text, &key.name) => file.display().to_string(),
                    None => "default".to_owned(),
                };
                let setting = format!("{} = {}", key.name, redacted(&key.name, value));
                let _ = writeln!(lines, "{setting:<56} # {source}");
            }
        }
        Ok(lines)
    }
}

fn redacted(key: &str, value: &Value) -> Value {
    let text = match value {
        Value::Array(items) => return items.iter().map(|item| redacted(key, item)).collect(),
        Value::String(text) if !text.is_empty() => text,
        _ => return value.clone(),
    };
    if SECRET_ENDINGS.iter().any(|ending| key.ends_with(ending)) {
        return HIDDEN.into();
    }
    match url::Url::parse(text) {
        Ok(url) if url.authority().contains('@') || url.query().is_some() => format!(
            "{}{} (credentials and query {HIDDEN})",
            url.origin().ascii_serialization(),
            url.path()
        )
        .into(),
        _ => value.clone(),
    }
}
