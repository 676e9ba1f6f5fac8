//! Finds paths into a module in source text that rustfmt has formatted.

use std::collections::BTreeMap;

/// The names that a file takes from `owner`, which is a top-level module or, if `None`, the crate root.
/// `depth` counts from the owner: it is 1 for `a.rs` and 2 for `a/b.rs`.
pub(super) fn from_owner<'a>(source: &'a str, owner: Option<&'a str>, depth: usize) -> Vec<&'a str> {
    let tokens = tokens(source);
    let relative = ["super", ":", ":"].repeat(depth);
    let absolute: Vec<_> = std::iter::once("crate")
        .chain(owner)
        .flat_map(|name| [name, ":", ":"])
        .collect();
    let mut names = Vec::new();
    for at in (0..tokens.len()).filter(|at| !tokens[..*at].ends_with(&[":", ":"])) {
        let rest = &tokens[at..];
        match rest
            .strip_prefix(&absolute[..])
            .or_else(|| rest.strip_prefix(&relative[..]))
        {
            Some(group @ ["{", ..]) => names.extend(first_segments(group)),
            Some(["super", ..]) => {}
            Some([name, ..]) => names.push(*name),
            _ => {}
        }
    }
    names
}

/// For each name that `lib.rs` imports, the module it comes from.
pub(super) fn reexports(source: &str) -> BTreeMap<&str, &str> {
    let mut found = BTreeMap::new();
    for statement in tokens(source).split(|token| *token == ";") {
        let path = statement
            .iter()
            .copied()
            .skip_while(|token| *token != "use")
            .skip(1);
        let mut names = path.filter(|token| token.starts_with(is_word) && !["crate", "self"].contains(token));
        if let Some(module) = names.next() {
            found.extend(names.map(|name| (name, module)));
        }
    }
    found
}

/// `a` and `d` of `{a::{b, c}, d}`.
fn first_segments<'a>(group: &[&'a str]) -> Vec<&'a str> {
    let (mut names, mut nesting) = (Vec::new(), 0);
    for pair in group.windows(2) {
        match pair[0] {
            "{" => nesting += 1,
            "}" if nesting == 1 => break,
            "}" => nesting -= 1,
            _ => {}
        }
        if nesting == 1 && ["{", ","].contains(&pair[0]) && pair[1] != "}" {
            names.push(pair[1]);
        }
    }
    names
}

/// Words and single punctuation marks, without comments and the test module.
pub(in crate::tidy) fn tokens(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    for line in source.lines().take_while(|line| !line.ends_with("mod tests {")) {
        let mut rest = line.split("//").next().unwrap_or_default().trim();
        while let Some(first) = rest.chars().next() {
            let end = rest
                .find(|c| !is_word(c))
                .unwrap_or(rest.len())
                .max(first.len_utf8());
            tokens.push(&rest[..end]);
            rest = rest[end..].trim_start();
        }
    }
    tokens
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_inline_paths_and_super_are_followed() {
        let source = "use crate::{\na::{x, y},\nB,\n};\nuse super::z;\nuse super::super::c;\n\
                      /// [`crate::z`]\npub(crate) fn f() { crate::d::g() }\nmod tests {\nuse crate::z;";
        assert_eq!(from_owner(source, None, 2), ["a", "B", "c", "d"]);
        assert_eq!(from_owner(source, Some("d"), 1), ["z", "g"]);
    }

    #[test]
    fn reexports_lead_to_their_module() {
        let found = reexports("mod a;\npub use a::{B, C};\npub use crate::d::E;");
        assert_eq!(found, [("B", "a"), ("C", "a"), ("E", "d")].into());
    }
}
