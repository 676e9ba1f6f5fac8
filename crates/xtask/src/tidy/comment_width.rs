//! rustfmt does not wrap comments, so this keeps them within its `max_width`.

use anyhow::Result;

use crate::{Breach, repo};

const COLUMNS_MAX: usize = 110;

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut breaches = Vec::new();
    for path in repo::files("rs")? {
        let text = repo::read(&path)?;
        let too_wide = text.lines().zip(1..).filter(|(line, _)| is_too_wide(line));
        breaches.extend(too_wide.map(|(_, line)| Breach {
            path: path.clone(),
            line,
            text: format!("wrap this comment at {COLUMNS_MAX} columns"),
        }));
    }
    Ok(breaches)
}

fn is_too_wide(line: &str) -> bool {
    line.trim_start().starts_with("//") && line.chars().count() > COLUMNS_MAX
}

#[test]
fn only_comments_beyond_the_limit_are_too_wide() {
    let line = |start: &str, columns| format!("{start:é<columns$}");
    assert!(!is_too_wide(&line("  /// ", COLUMNS_MAX)));
    assert!(is_too_wide(&line("  /// ", COLUMNS_MAX + 1)));
    assert!(!is_too_wide(&line("\"http://", COLUMNS_MAX + 1)));
}
