//! Finds the parts of an error that vary between its occurrences, such as ids and numbers.
//!
//! The id of an error group is a hash of the pattern, and tasks store it. So these rules must not change.

use std::ops::Range;

/// Characters that join variables into one, as in a UUID, a time, an address or `1,000.5`.
const JOINERS: &[u8] = b"-:.,";

/// The error with `*` for each variable. A pattern is its own pattern.
pub fn error_pattern(error: &str) -> String {
    mask(error, |_| false)
}

/// Describes two errors of one pattern: only the variables in which they differ become `*`.
pub fn common_error(error: &str, other: &str) -> String {
    let mut others = variables(other).into_iter().map(|range| &other[range]);
    mask(error, |variable| others.next() == Some(variable))
}

fn mask(error: &str, mut keeps: impl FnMut(&str) -> bool) -> String {
    let (mut masked, mut copied) = (String::new(), 0);
    for range in variables(error) {
        if !keeps(&error[range.clone()]) {
            masked.push_str(&error[copied..range.start]);
            masked.push('*');
            copied = range.end;
        }
    }
    masked + &error[copied..]
}

fn variables(error: &str) -> Vec<Range<usize>> {
    let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'*';
    let (bytes, mut found, mut end) = (error.as_bytes(), Vec::<Range<usize>>::new(), 0);
    for word in bytes.chunk_by(|a, b| is_in_word(a) == is_in_word(b)) {
        let start = end;
        end += word.len();
        if !is_in_word(&word[0]) {
            continue;
        }
        let before = bytes[..start].last().copied().unwrap_or_default();
        let varies = is_variable(word, before);
        // One of the short groups of a UUID or an address may lack digits by chance.
        let is_hex_group = b"-:".contains(&before) && matches!(word.len(), 2 | 4) && is_hex(word);
        if let Some(last) = found.last_mut()
            && last.end + 1 == start
            && (varies && JOINERS.contains(&before) || is_hex_group)
        {
            last.end = end;
        } else if varies {
            found.push(start..end);
        }
    }
    found
}

fn is_variable(word: &[u8], before: u8) -> bool {
    let is_class = word.ends_with(b"Error") || word.ends_with(b"Exception");
    let capitals = word.iter().filter(|byte| byte.is_ascii_uppercase()).count();
    // Such as `req_XkQpLmZaTrWbNc`.
    let is_prefixed_id = before == b'_' && word.len() >= 10 && (4..word.len()).contains(&capitals);
    let is_id = word.iter().any(u8::is_ascii_digit) || is_prefixed_id || word.len() >= 6 && is_hex(word);
    word.contains(&b'*') || is_id && !is_class
}

fn is_hex(word: &[u8]) -> bool {
    word.iter().all(u8::is_ascii_hexdigit)
}
