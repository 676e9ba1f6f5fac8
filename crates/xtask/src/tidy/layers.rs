//! Layers among the top-level modules of a crate: imports point downwards, and form no cycle. In the node,
//! the files of one module form none either. Tests are exempt.

pub(super) mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::{Breach, repo};

/// Lowest first. Modules of one layer must not use each other. Unlisted modules are checked for cycles only.
type Layers = &'static [&'static [&'static str]];

const CRATES: &[(&str, Layers)] = &[
    (
        "crates/laneway-replica/src",
        &[
            &["open_error", "stores"],
            &["snapshot"],
            &["replica"],
            &["driver"],
            &["catalog", "partition"],
            &["propagator", "supervisor"],
            &["maintenance"],
            &["replicas"],
        ],
    ),
    (
        "crates/laneway-node/src",
        &[
            &["hash", "identity", "memory", "options", "runtime"],
            &["api", "level_file"],
            &["background", "local_node", "process"],
            &["migrate"],
            &["routing"],
            &["registry"],
            &["budget", "cluster", "pacing", "relay", "stuck", "waiting"],
            &["backup", "growth", "quotas"],
            &["encryption"],
            &["access"],
            &["lanes", "messages"],
            &["jobs", "transactions"],
            &["state"],
            &["dead_letters", "schedules"],
            &["controls", "inspect"],
            &["node"],
            &["test_util"],
        ],
    ),
    (
        "crates/laneway-http/src",
        &[
            &["gateway"],
            &["queen", "sqs", "admin"],
            // `/v1` shows the attributes of SQS and SNS, so that an export keeps them.
            &["queues", "sns"],
            &["jobs", "topics"],
            &["aws"],
            &["server"],
        ],
    ),
];

/// The crate whose top-level modules are also checked for cycles among their own files.
const NODE: &str = "crates/laneway-node/src";

/// For each module, the modules that it uses, each with one file that does so.
type Graph = BTreeMap<String, BTreeMap<String, PathBuf>>;

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut found = Vec::new();
    for (folder, layers) in CRATES {
        found.extend(breaches(&graph(Path::new(folder), None)?, layers));
    }
    for owner in graph(Path::new(NODE), None)?.keys() {
        found.extend(breaches(&graph(Path::new(NODE), Some(owner))?, &[]));
    }
    Ok(found)
}

/// The imports among the modules of `owner`, or among the top-level modules if it is `None`.
fn graph(source: &Path, owner: Option<&str>) -> Result<Graph> {
    let folder = &owner.map_or_else(|| source.to_owned(), |owner| source.join(owner));
    let root = repo::read(&source.join(owner.unwrap_or("lib")).with_extension("rs"))?;
    let reexports = imports::reexports(&root);
    let mut graph = Graph::new();
    for path in repo::files("rs")? {
        let Ok(relative) = path.strip_prefix(folder) else {
            continue;
        };
        let relative = relative.with_extension("");
        let modules: Vec<&str> = relative.iter().filter_map(|name| name.to_str()).collect();
        if modules == ["lib"] || modules.contains(&"tests") {
            continue;
        }
        let uses = graph.entry(modules[0].to_owned()).or_default();
        for name in imports::from_owner(&repo::read(&path)?, owner, modules.len()) {
            let is_module = repo::root().join(folder).join(format!("{name}.rs")).exists();
            let module = reexports.get(name).filter(|_| !is_module).unwrap_or(&name);
            if *module != modules[0] {
                uses.entry((*module).to_owned()).or_insert_with(|| path.clone());
            }
        }
    }
    Ok(graph)
}

fn breaches(graph: &Graph, layers: Layers) -> Vec<Breach> {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let mut found = Vec::new();
    for (from, uses) in graph {
        for (to, path) in uses {
            let text = if layer(from).is_some() && layer(to) >= layer(from) {
                format!("{from} must not use {to}, which is not in a lower layer")
            } else if reaches(graph, to, from) {
                format!("{from} uses {to}, which leads back to {from}")
            } else {
                continue;
            };
            found.push(Breach {
                path: path.clone(),
                line: 0,
                text,
            });
        }
    }
    found
}

fn reaches(graph: &Graph, start: &str, goal: &str) -> bool {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(module) = pending.pop() {
        if seen.insert(module)
            && let Some(uses) = graph.get(module)
        {
            pending.extend(uses.keys().map(String::as_str));
        }
    }
    seen.contains(goal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(edges: &[(&str, &str)]) -> usize {
        let mut graph = Graph::new();
        for (from, to) in edges {
            graph
                .entry((*from).to_owned())
                .or_default()
                .insert((*to).to_owned(), PathBuf::new());
        }
        breaches(&graph, &[&["low"], &["left", "right"]]).len()
    }

    #[test]
    fn upward_sideways_and_cyclic_imports_are_reported() {
        assert_eq!(count(&[("left", "low"), ("low", "a"), ("b", "right")]), 0);
        assert_eq!(count(&[("low", "left")]), 1);
        assert_eq!(count(&[("left", "right")]), 1);
        assert_eq!(count(&[("a", "b"), ("b", "c"), ("c", "a"), ("d", "a")]), 3);
    }
}
