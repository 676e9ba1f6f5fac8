//! Reads `charges.txt`, whose first lines describe its format.

use std::fmt;

const KINDS: [&str; 13] = [
    "nothing",
    "connections",
    "readers",
    "requests",
    "responses",
    "slow-readers",
    "deliveries",
    "catalog",
    "partitions",
    "topics",
    "fills",
    "listing",
    "changes",
];

const FIXTURE_GROUPS: [&str; 4] = ["setup", "large", "many", "backlog"];

#[derive(Debug)]
pub(super) struct Declaration {
    /// `METHOD /path`, or a protocol and its action.
    pub(super) name: String,
    /// Of a fixture: its group, how often it is sent, and the variables that it defines.
    pub(super) words: Vec<String>,
    /// Empty for the path of the route.
    pub(super) target: String,
    pub(super) body: String,
}

impl Declaration {
    /// A route, or an action of SQS, SNS or STS.
    pub(super) fn is_http(&self) -> bool {
        !self.name.starts_with("tyo ")
    }

    pub(super) fn is_route(&self) -> bool {
        self.name.contains(" /")
    }
}

impl fmt::Display for Declaration {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {:.60}", self.name, self.body)
    }
}

pub(super) struct Table {
    pub(super) declarations: Vec<Declaration>,
    pub(super) fixtures: Vec<Declaration>,
}

impl Table {
    pub(super) fn read() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/flood/charges.txt");
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("//"));
        let is_fixture = |line: &Declaration| FIXTURE_GROUPS.contains(&line.words[0].as_str());
        let (fixtures, declarations): (Vec<_>, Vec<_>) = lines.map(parse).partition(is_fixture);
        for declaration in &declarations {
            let are_known = declaration
                .words
                .iter()
                .all(|kind| KINDS.contains(&kind.as_str()));
            assert!(are_known, "{declaration:?}");
        }
        Self {
            declarations,
            fixtures,
        }
    }

    pub(super) fn charging<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Declaration> {
        let charges = move |declaration: &&Declaration| declaration.words.iter().any(|word| word == kind);
        self.declarations.iter().filter(charges)
    }
}

fn parse(line: &str) -> Declaration {
    let mut columns = line.splitn(4, '|').map(str::trim);
    let mut next = || columns.next().unwrap_or_default().to_owned();
    let (name, words, target, body) = (next(), next(), next(), next());
    assert!(!words.is_empty(), "{name} declares nothing, not even `nothing`");
    Declaration {
        name,
        words: words.split_whitespace().map(str::to_owned).collect(),
        target,
        body,
    }
}

/// Replaces each `«text*count»`, innermost first. `$` in the text becomes the repetition's number, and a last
/// comma is dropped.
pub(super) fn repeat(template: &str) -> String {
    let mut text = template.to_owned();
    while let Some((before, after)) = text.split_once('»') {
        let (before, inner) = before.rsplit_once('«').unwrap();
        let (unit, count) = inner.rsplit_once('*').unwrap();
        let count: usize = count.parse().unwrap();
        let all: String = if unit.contains('$') {
            (0..count).map(|at| unit.replace('$', &at.to_string())).collect()
        } else {
            unit.repeat(count)
        };
        text = format!("{before}{}{after}", all.strip_suffix(',').unwrap_or(&all));
    }
    text
}
