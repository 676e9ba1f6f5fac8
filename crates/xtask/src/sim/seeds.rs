//! Seeds that once failed: every run begins with them.

use std::path::Path;

use anyhow::{Result, bail};

use crate::repo;

const FILE: &str = "crates/laneway-sim/seeds.txt";

/// One run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seed {
    pub(super) seed: u64,
    pub(super) nodes: Option<u16>,
    pub(super) seconds: u64,
    pub(super) overlap: bool,
    pub(super) topics: bool,
    pub(super) archive: bool,
    pub(super) upgrade: bool,
}

impl Seed {
    /// As the simulation's command line, without its mode.
    pub(super) fn words(&self) -> Vec<String> {
        let mut words = vec!["--seed".to_owned(), self.seed.to_string()];
        if let Some(nodes) = self.nodes {
            words.extend(["--nodes".to_owned(), nodes.to_string()]);
        }
        words.extend(["--seconds".to_owned(), self.seconds.to_string()]);
        words
    }

    /// The command that runs it again.
    pub(super) fn replay(&self) -> String {
        let mode = match (self.overlap, self.topics) {
            (true, _) => " --overlap",
            (_, true) => " --topics",
            _ if self.archive => " --archive",
            _ if self.upgrade => " --upgrade",
            _ => "",
        };
        format!("cargo xtask sim {}{mode}", self.words().join(" "))
    }
}

/// All of them. Errors name the line.
pub(super) fn read() -> Result<Vec<Seed>> {
    parse(&repo::read(Path::new(FILE))?)
}

/// A line is `SEED [overlap|topics|archive|upgrade] [nodes=N] [seconds=T] [# why]`.
fn parse(text: &str) -> Result<Vec<Seed>> {
    let mut seeds = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let words = line.split('#').next().unwrap_or_default();
        if words.trim().is_empty() {
            continue;
        }
        match seed(words) {
            Some(seed) => seeds.push(seed),
            None => bail!(
                "{FILE}:{number}: {line:?} is no seed: write SEED, then if need be overlap, topics, archive or upgrade, nodes=3 or nodes=5 and seconds=T, then # and why it is kept"
            ),
        }
    }
    Ok(seeds)
}

fn seed(words: &str) -> Option<Seed> {
    let mut words = words.split_whitespace();
    let mut seed = Seed {
        seed: words.next()?.parse().ok()?,
        nodes: None,
        seconds: 60,
        overlap: false,
        topics: false,
        archive: false,
        upgrade: false,
    };
    for word in words {
        match word.split_once('=').unwrap_or((word, "")) {
            ("overlap", "") => seed.overlap = true,
            ("topics", "") => seed.topics = true,
            ("archive", "") => seed.archive = true,
            ("upgrade", "") => seed.upgrade = true,
            ("nodes", nodes @ ("3" | "5")) => seed.nodes = Some(nodes.parse().ok()?),
            ("seconds", seconds) => seed.seconds = seconds.parse().ok()?,
            _ => return None,
        }
    }
    Some(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_read_with_their_options_and_reasons() {
        let seeds = parse("# first\n\n7\n8 nodes=5 seconds=20 # lost a push\n").unwrap();
        let seed = |seed, nodes, seconds| Seed {
            seed,
            nodes,
            seconds,
            overlap: false,
            topics: false,
            archive: false,
            upgrade: false,
        };
        assert_eq!(seeds, [seed(7, None, 60), seed(8, Some(5), 20)]);
        assert_eq!(
            seeds[1].replay(),
            "cargo xtask sim --seed 8 --nodes 5 --seconds 20"
        );
        let replay = parse("9 overlap seconds=30").unwrap()[0].replay();
        assert_eq!(replay, "cargo xtask sim --seed 9 --seconds 30 --overlap");
        let replay = parse("9 topics").unwrap()[0].replay();
        assert_eq!(replay, "cargo xtask sim --seed 9 --seconds 60 --topics");
    }

    #[test]
    fn line_that_is_no_seed_is_named() {
        for bad in ["x", "7 nodes=4", "7 seconds", "-1", "7 8"] {
            let error = parse(&format!("1\n{bad}\n")).unwrap_err().to_string();
            assert!(error.contains("seeds.txt:2") && error.contains(bad), "{error}");
        }
    }
}
