//! Product code may re-export the `released` modules of node, http and server, but must not use them.

use std::path::Path;

use anyhow::Result;

use super::layers::imports::tokens;
use crate::{Breach, repo};

/// Each crate, with the entry points in its `released` module. The types are read from the module itself.
const CRATES: [(&str, &[&str]); 3] = [
    (
        "laneway-node",
        &[
            "Node::start",
            "Node::start_with",
            "Node::start_on",
            "Node::start_on_with",
            "Recovery::inspect",
            "backup::restore(",
        ],
    ),
    ("laneway-http", &["laneway_http::serve", "serve_with"]),
    (
        "laneway-server",
        &["parse_cluster", "config::parse_node", "run::run", "dev::run"],
    ),
];

/// Examples, tests and their tools may use released forms, which keeps those tested.
const EXEMPT: [&str; 10] = [
    "released",
    "tests",
    "test_util",
    "examples",
    "chaos-tests",
    "laneway-bench",
    "laneway-fuzz",
    "laneway-rig",
    "laneway-sim",
    "xtask",
];

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut files = Vec::new();
    for path in repo::files("rs")? {
        files.push((repo::read(&path)?, path));
    }
    let mut breaches = Vec::new();
    for (name, entry_points) in CRATES {
        let mut forbidden = [entry_points, &["released::"]].concat();
        for (source, path) in &files {
            if is_in(path, &[name]) && is_in(path, &["released"]) {
                forbidden.extend(public_types(source));
            }
        }
        let import = name.replace('-', "_");
        for (source, path) in &files {
            if !is_in(path, &EXEMPT) && (is_in(path, &[name]) || source.contains(&import)) {
                breaches.extend(used(source, &forbidden).iter().map(|item| Breach {
                    path: path.clone(),
                    line: 0,
                    text: format!("`{item}` is kept for programs of earlier releases: use its successor"),
                }));
            }
        }
    }
    Ok(breaches)
}

/// Whether the file belongs to a crate or module with one of these names.
fn is_in(path: &Path, names: &[&str]) -> bool {
    path.with_extension("")
        .iter()
        .any(|part| names.iter().any(|name| part == *name))
}

fn public_types(source: &str) -> Vec<&str> {
    let tokens = tokens(source);
    let declarations = tokens
        .windows(3)
        .filter(|words| matches!(words, ["pub", "struct" | "enum", _]));
    declarations.map(|words| words[2]).collect()
}

/// Those of `forbidden` that occur outside comments, tests and `pub use`.
fn used<'a>(source: &str, forbidden: &[&'a str]) -> Vec<&'a str> {
    let mut code = tokens(source);
    while let Some(start) = code.windows(2).position(|words| words == ["pub", "use"]) {
        let length = code[start..].iter().take_while(|token| **token != ";").count();
        code.drain(start..start + length);
    }
    let occurs = |item: &&str| {
        let item = tokens(item);
        code.windows(item.len()).any(|words| words == item)
    };
    forbidden.iter().copied().filter(occurs).collect()
}

#[test]
fn only_uses_in_product_code_are_reported() {
    let mut forbidden = public_types("pub struct Old {}\npub(crate) struct New;");
    forbidden.extend(["released::", "Node::start"]);
    for (source, expected) in [
        ("fn f(a: Old) { Node::start(a); }", &["Old", "Node::start"][..]),
        ("pub(crate) use crate::released::f;", &["released::"]),
        ("mod released;\npub use released::{\nOld,\n};", &[]),
        ("pub use released::Old;\nfn f(a: Old) {}", &["Old"]),
        ("fn f(a: New, b: Older) {} // Old\nmod tests {\nOld", &[]),
    ] {
        assert_eq!(used(source, &forbidden), expected, "{source}");
    }
    assert!(is_in(Path::new("src/lanes/tests.rs"), &EXEMPT));
    assert!(!is_in(Path::new("src/lanes/push.rs"), &EXEMPT));
}
