//! A crate exports each item once and openly, and keeps no superseded copy of it.

use std::path::Path;

use anyhow::Result;

use super::layers::imports::tokens;
use crate::api::PUBLIC_CRATES;
use crate::{Breach, repo};

pub(super) fn check() -> Result<Vec<Breach>> {
    let mut breaches = Vec::new();
    for path in repo::files("rs")? {
        for (text, line) in repo::read(&path)?.lines().zip(1..) {
            breaches.extend(fault(&path, text).map(|text| Breach {
                path: path.clone(),
                line,
                text: text.to_owned(),
            }));
        }
    }
    Ok(breaches)
}

fn fault(path: &Path, line: &str) -> Option<&'static str> {
    let is_public = |name: &&str| path.starts_with(Path::new("crates").join(name));
    match tokens(line)[..] {
        [.., "mod", "released", ";" | "{"] => Some("delete a superseded item instead of keeping it"),
        [.., "mod", "internal", ";" | "{"] => Some("export each item once, from its own module"),
        ["#", "[", "doc", "(", "hidden", ..] | ["#", "!", "[", "doc", "(", "hidden", ..]
            if !PUBLIC_CRATES.iter().any(is_public) =>
        {
            Some("this crate promises no API, so it hides no item")
        }
        _ => None,
    }
}

#[test]
fn only_public_crates_hide_items_and_none_has_these_modules() {
    for (name, line, is_rejected) in [
        ("node", "pub mod internal;", true),
        ("node", "pub(crate) mod internal {", true),
        ("wire", "mod released;", true),
        ("node", "mod released_leases; // mod released;", false),
        ("node", "    #[doc(hidden)]", true),
        ("node", "#![doc(hidden)]", true),
        ("node", "/// Not `#[doc(hidden)]`.", false),
        ("client", "#[doc(hidden)]", false),
        ("wire", "#[doc(hidden)]", false),
    ] {
        let path = format!("crates/laneway-{name}/src/lib.rs");
        assert_eq!(
            fault(Path::new(&path), line).is_some(),
            is_rejected,
            "{name}: {line}"
        );
    }
}
