//! A mutant's file: a summary line, a line `Test: CARGO_ARGUMENTS -- TEST_FUNCTION`, and a unified diff with
//! one hunk.
//!
//! Line numbers are ignored and the hunk must match exactly one place. So a patch needs little context
//! (`git diff -U0` is often enough), survives nearby edits, and cannot drift to a similar line as it could
//! with `git apply`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::repo;

pub(super) struct Mutant {
    pub(super) name: String,
    pub(super) summary: String,
    pub(super) test: Test,
    /// The patched file, relative to the repository's root.
    pub(super) file: PathBuf,
    before: Vec<String>,
    after: Vec<String>,
}

pub(super) struct Test {
    /// Cargo arguments that select one test binary.
    pub(super) target: String,
    pub(super) name: String,
}

impl Mutant {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        Self::parse(&name, &repo::read(path)?).with_context(|| format!("mutant {name}"))
    }

    fn parse(name: &str, text: &str) -> Result<Self> {
        let field = |prefix: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(prefix));
            value.with_context(|| format!("no line starts with {prefix:?}"))
        };
        let (target, test) = field("Test: ")?
            .split_once(" -- ")
            .context("the test needs ` -- NAME`")?;
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for line in text.lines().skip_while(|line| !line.starts_with("@@")).skip(1) {
            match line.split_at_checked(1).unwrap_or((" ", "")) {
                ("-", code) => before.push(code.to_owned()),
                ("+", code) => after.push(code.to_owned()),
                (" ", code) => {
                    before.push(code.to_owned());
                    after.push(code.to_owned());
                }
                _ => bail!("expected one hunk, found {line:?}"),
            }
        }
        ensure!(!before.is_empty(), "the hunk needs a line to match");
        Ok(Self {
            name: name.to_owned(),
            summary: text.lines().next().unwrap_or_default().to_owned(),
            test: Test {
                target: target.to_owned(),
                name: test.to_owned(),
            },
            file: field("+++ b/")?.into(),
            before,
            after,
        })
    }

    /// The patched source. Indentation does not matter for the match.
    pub(super) fn apply(&self, source: &str) -> Result<String> {
        let mut lines: Vec<&str> = source.lines().collect();
        let matches = |window: &[&str]| window.iter().zip(&self.before).all(|(a, b)| a.trim() == b.trim());
        let windows = lines.windows(self.before.len()).enumerate();
        let places: Vec<usize> = windows
            .filter_map(|(at, window)| matches(window).then_some(at))
            .collect();
        let [at] = places[..] else {
            bail!(
                "the hunk matches {} places in {}",
                places.len(),
                self.file.display()
            );
        };
        lines.splice(at..at + self.before.len(), self.after.iter().map(String::as_str));
        Ok(lines.join("\n") + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hunk_applies_only_where_it_matches_once() {
        let text =
            "Breaks b.\nTest: -p x --lib -- t\n\n--- a/f.rs\n+++ b/f.rs\n@@ -9,2 +9,2 @@\n a\n-b\n+c\n";
        let mutant = Mutant::parse("m", text).unwrap();
        assert_eq!(mutant.apply("b\n  a\n  b\nd\n").unwrap(), "b\na\nc\nd\n");
        assert!(mutant.apply("a\nbb\n").is_err());
        assert!(mutant.apply("a\nb\na\nb\n").is_err());
        assert!(Mutant::parse("m", &format!("{text}@@ -20 +20 @@\n-e\n")).is_err());
    }
}
