//! The files that the release check takes for unit tests are compiled into no program.

use std::path::Path;

use anyhow::Result;

use crate::ci::inputs::{SHARED_TEST, is_unit_test};
use crate::{Breach, repo};

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut breaches = Vec::new();
    for path in repo::files("rs")? {
        let file = path.to_string_lossy();
        if !is_unit_test(&file) {
            let found = faults(&file, &repo::read(&path)?);
            breaches.extend(found.into_iter().map(|(line, text)| Breach {
                path: path.clone(),
                line,
                text: text.to_owned(),
            }));
        }
    }
    Ok(breaches)
}

fn faults(file: &str, source: &str) -> Vec<(usize, &'static str)> {
    let (mut faults, mut is_gated) = (Vec::new(), false);
    for (line, text) in (1..).zip(source.lines().map(str::trim)) {
        if let Some(target) = text
            .strip_prefix("#[path = \"")
            .and_then(|it| it.strip_suffix("\"]"))
        {
            let is_shared = Path::new(SHARED_TEST).ends_with(target.trim_start_matches("../"));
            if is_unit_test(&format!("/src/{target}")) && !is_shared {
                faults.push((line, "only the module `tests` may include a unit test"));
            }
        }
        let is_declaration = text.ends_with("mod tests;") || text.ends_with("mod tests {");
        if is_declaration && !text.contains('"') && file.contains("/src/") && !is_gated {
            faults.push((line, "put `#[cfg(test)]` before the module `tests`"));
        }
        let is_gate = text == "#[cfg(test)]" || text.starts_with("#[cfg(all(test,");
        is_gated = is_gate || is_gated && (text.starts_with("#[") || text.starts_with("//"));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_test_that_a_program_could_compile_is_a_fault() {
        let lines = |source| Vec::from_iter(faults("core/src/lib.rs", source).iter().map(|it| it.0));
        assert_eq!(
            lines("#[cfg(test)]\n#[allow(unused)]\npub(crate) mod tests;"),
            [0; 0]
        );
        assert_eq!(lines("#[cfg(test)]\nmod other;\nmod tests;"), [3]);
        assert_eq!(lines("#[path = \"queue/tests/order.rs\"]\nmod order;"), [1]);
    }
}
