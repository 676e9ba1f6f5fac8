//! Layers among the top-level modules of a crate: imports point downwards and form no cycle. Tests are exempt.

mod imports;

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
            &["hash", "identity", "memory", "options"],
            &["api", "level_file"],
            &["background", "local_node", "process"],
            &["routing"],
            &[
                "budget", "cluster", "pacing", "registry", "relay", "stuck", "waiting",
            ],
            &["backup", "growth", "quotas"],
            &["access"],
            &["encryption"],
            &["lanes", "messages"],
            &["state"],
            &["dead_letters", "schedules"],
            &["controls", "inspect"],
            &["node"],
            &["internal"],
        ],
    ),
    (
        "crates/laneway-http/src",
        &[
            &["gateway"],
            &["queen", "sqs", "admin"],
            // `/v1` shows the attributes of SQS and SNS, so that an export keeps them.
            &["queues", "sns"],
            &["topics"],
            &["aws"],
            &["server"],
        ],
    ),
];

/// For each module, the modules that it uses, each with one file that does so.
type Graph = BTreeMap<String, BTreeMap<String, PathBuf>>;

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut found = Vec::new();
    for (folder, layers) in CRATES {
        found.extend(breaches(&graph(Path::new(folder))?, layers));
    }
    Ok(found)
}

fn graph(folder: &Path) -> Result<Graph> {
    let root = repo::read(&folder.join("lib.rs"))?;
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
        for name in imports::from_root(&repo::read(&path)?, modules.len()) {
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
