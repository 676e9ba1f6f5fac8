//! A node never acts below `FeatureLevel::FLOOR`, so a check of that level or a lower one is constant.

use std::path::Path;

use anyhow::{Context, Result};

use super::layers::imports::tokens;
use crate::{Breach, repo};

const DEFINITION: &str = "crates/laneway-raft/src/peer/offer.rs";

/// The starts of the paths that may name an old level: migration, replay and their tests.
const OLD_DATA: &[&str] = &[
    DEFINITION,
    "crates/laneway-node/src/migrate",
    "crates/laneway-replica/src/catalog/progress",
    "crates/laneway-server/tests/it/compatibility",
    "crates/xtask/src/tidy/levels.rs",
];

/// The starts of the further paths that may compare a level with the floor, because they enforce it.
const MECHANISM: &[&str] = &[
    "crates/laneway-node/src/routing/features",
    "crates/laneway-replica/src/level.rs",
];

const FLOOR: &str = "FeatureLevel::FLOOR";
const COMPARISONS: [&str; 6] = ["<", "<=", "==", "!=", ">=", ">"];
const CHECKS: [&str; 3] = ["allows", "has_level", "require_level"];

pub(super) fn check() -> Result<Vec<Breach>> {
    let floor = floor(&repo::read(Path::new(DEFINITION))?)
        .with_context(|| format!("{DEFINITION} must define FLOOR as Self(NUMBER)"))?;
    let mut breaches = Vec::new();
    for path in repo::files("rs")? {
        for (text, line) in repo::read(&path)?.lines().zip(1..) {
            breaches.extend(fault(&path.to_string_lossy(), text, floor).map(|text| Breach {
                path: path.clone(),
                line,
                text: text.to_owned(),
            }));
        }
    }
    Ok(breaches)
}

fn floor(definition: &str) -> Option<u16> {
    let (_, rest) = definition.split_once("const FLOOR: Self = Self(")?;
    rest.split_once(')')?.0.parse().ok()
}

fn fault(path: &str, line: &str, floor: u16) -> Option<&'static str> {
    let is_in = |starts: &[&str]| starts.iter().any(|start| path.starts_with(start));
    if is_in(OLD_DATA) {
        None
    } else if names_old_level(line, floor) {
        Some("every cluster has this level: delete the check, or use FeatureLevel::FLOOR as a value")
    } else if compares_with_floor(line) && !is_in(MECHANISM) {
        Some("no node acts below the floor: delete this check")
    } else {
        None
    }
}

fn names_old_level(line: &str, floor: u16) -> bool {
    let is_old = |number: &str| number.parse().is_ok_and(|level: u16| level <= floor);
    let tokens = tokens(line);
    (0..tokens.len()).any(|at| match tokens[at..] {
        ["FeatureLevel", "(", number, ")", ..] => is_old(number),
        ["FeatureLevel", ":", ":", "BASE", ..] | ["SCALE_OUT", ..] => true,
        _ => tokens[at].strip_prefix("RELEASE_0_").is_some_and(is_old),
    })
}

/// Relies on the spaces that rustfmt puts around an operator.
fn compares_with_floor(line: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    let words: Vec<_> = code.split_whitespace().collect();
    let is_operand = |word: &str, other| word.contains(FLOOR) && COMPARISONS.contains(&other);
    let is_argument = |check: &&str| code.contains(&format!("{check}({FLOOR}"));
    let mut pairs = words.windows(2);
    pairs.any(|pair| is_operand(pair[0], pair[1]) || is_operand(pair[1], pair[0]))
        || (code.contains(FLOOR) && CHECKS.iter().any(is_argument))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEND: &str = "crates/laneway-node/src/messages/send.rs";

    #[test]
    fn constant_checks_are_rejected() {
        for (line, is_rejected) in [
            ("level >= FeatureLevel(8)", true),
            ("level >= FeatureLevel(9)", true),
            ("level >= FeatureLevel(10)", false),
            ("FeatureLevel(raw.level)", false),
            ("17 => Lease, RELEASE_0_3;", true),
            ("allows(FeatureLevel::RELEASE_0_9)", true),
            ("allows(FeatureLevel::RELEASE_0_10)", false),
            ("pin(FeatureLevel::BASE)", true),
            ("pin(FeatureLevel::SCALE_OUT)", true),
            (
                "const BASE: u8 = 1; // FeatureLevel(1) < FeatureLevel::FLOOR",
                false,
            ),
            ("if level < FeatureLevel::FLOOR {", true),
            ("(FeatureLevel::FLOOR.0 <= level)", true),
            ("node.has_level(FeatureLevel::FLOOR).await?", true),
            ("None => FeatureLevel::FLOOR,", false),
            ("Broker::start_at(FeatureLevel::FLOOR)", false),
        ] {
            assert_eq!(fault(SEND, line, 9).is_some(), is_rejected, "{line}");
        }
    }

    #[test]
    fn migration_may_name_old_levels_and_the_mechanism_only_the_floor() {
        let (old, comparison) = ("FeatureLevel(2)", "level < FeatureLevel::FLOOR");
        for (path, expected) in [
            ("crates/laneway-node/src/migrate/tests.rs", [false, false]),
            ("crates/laneway-replica/src/level.rs", [true, false]),
        ] {
            assert_eq!(
                [old, comparison].map(|line| fault(path, line, 9).is_some()),
                expected
            );
        }
    }

    #[test]
    fn raising_the_floor_rejects_the_next_level() {
        let floor = floor("pub const FLOOR: Self = Self(10);").unwrap();
        assert!(fault(SEND, "allows(FeatureLevel::RELEASE_0_10)", floor).is_some());
    }
}
