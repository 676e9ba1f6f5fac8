use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

/// Parts of strings that could be mistaken for structure, or for the reserved prefix.
const PIECES: [&str; 11] = ["[", "]", "{", "}", ":", "\"", "\\", "$s", "\\u0024", "é", "a"];

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

/// A JSON string in which random characters are escapes.
fn spell(random: &mut StdRng, text: &str) -> String {
    let escaped_share = [0.0, 0.3, 1.0][random.random_range(0..3_usize)];
    let mut spelled = String::new();
    for character in text.chars() {
        match (random.random_bool(escaped_share), character) {
            (true, _) if random.random_bool(0.5) => spelled += &format!("\\u{:04x}", u32::from(character)),
            (true, _) => spelled += &format!("\\u{:04X}", u32::from(character)),
            (false, '"' | '\\') => spelled.extend(['\\', character]),
            (false, _) => spelled.push(character),
        }
    }
    format!("\"{spelled}\"")
}

fn random_text(random: &mut StdRng) -> String {
    let mut text = match random.random_range(0..20_u32) {
        0 => RESERVED_PREFIX.to_owned(),
        1 => RESERVED_PREFIX[..RESERVED_PREFIX.len() - 1].to_owned(),
        _ => String::new(),
    };
    for _ in 0..random.random_range(0..4_u32) {
        text += PIECES[random.random_range(0..PIECES.len())];
    }
    text
}

/// Returns a document and its depth.
fn random_document(random: &mut StdRng, levels: usize, has_reserved_key: &mut bool) -> (String, usize) {
    if levels == 0 || random.random_bool(0.2) {
        let text = random_text(random);
        return (spell(random, &text), 0);
    }
    let (is_object, mut items, mut deepest) = (random.random_bool(0.5), Vec::new(), 0);
    for _ in 0..random.random_range(0..4_u32) {
        let (mut item, depth) = random_document(random, levels - 1, has_reserved_key);
        if is_object {
            let key = random_text(random);
            *has_reserved_key |= is_reserved(&key);
            item = format!("{} : {item}", spell(random, &key));
        }
        items.push(item);
        deepest = deepest.max(depth);
    }
    let (open, close) = if is_object { ('{', '}') } else { ('[', ']') };
    (format!("{open}{}{close}", items.join(",")), deepest + 1)
}

#[test]
fn scan_finds_the_exact_depth_and_every_reserved_key() {
    for seed in 0..2_000 {
        let (mut random, mut has_reserved_key) = (StdRng::seed_from_u64(seed), false);
        let (text, depth) = random_document(&mut random, 6, &mut has_reserved_key);
        let bytes = text.as_bytes();
        assert_eq!(scan(bytes, depth).is_err(), has_reserved_key, "{text}");
        assert_eq!(parse::<Value>(bytes).is_err(), has_reserved_key, "{text}");
        assert_eq!(parse_payload(bytes).is_err(), has_reserved_key, "{text}");
        assert!(depth == 0 || scan(bytes, depth - 1).is_err(), "{text}");
        fuzz(bytes);
        fuzz(&bytes[..random.random_range(0..bytes.len())]);
    }
}

#[test]
fn limits_are_exact_and_errors_name_them() {
    parse::<Value>(nested(DEPTH_MAX).as_bytes()).unwrap();
    let error = parse::<Value>(nested(DEPTH_MAX + 1).as_bytes()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "arrays and objects nest more than 127 levels deep"
    );
    parse_payload(nested(REQUEST_DEPTH_MAX).as_bytes()).unwrap();
    let error = parse_payload(nested(REQUEST_DEPTH_MAX + 1).as_bytes()).unwrap_err();
    assert!(error.to_string().contains("131072 levels"), "{error}");
    let wide = format!("[{}0]", "[],".repeat(2 * REQUEST_DEPTH_MAX));
    parse_payload(wide.as_bytes()).unwrap();
}
