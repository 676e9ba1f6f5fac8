//! Warnings about input that is accepted but may not do what the client meant.

use std::cell::RefCell;
use std::pin::pin;

use axum::http::HeaderValue;

use crate::names::quoted;

/// Further warnings of a request are dropped, which keeps the header small.
const WARNINGS_MAX: usize = 3;

tokio::task_local! {
    static WARNINGS: RefCell<Vec<String>>;
}

/// Runs a handler and returns its warnings as one header value.
pub(crate) async fn collect<T>(handler: impl Future<Output = T>) -> (T, Option<HeaderValue>) {
    let mut handler = pin!(WARNINGS.scope(RefCell::default(), handler));
    let output = handler.as_mut().await;
    let warnings = handler.take_value().unwrap_or_default().into_inner();
    if warnings.is_empty() {
        return (output, None);
    }
    let ascii = warnings
        .join("; ")
        .replace(|char| !matches!(char, ' '..='~'), "?");
    (output, ascii.try_into().ok())
}

/// Adds a warning to the response of the current request, if there is one.
pub(crate) fn add(warning: String) {
    let _ = WARNINGS.try_with(|warnings| {
        let mut warnings = warnings.borrow_mut();
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    });
}

pub(crate) fn unknown_word(key: &str, word: &str, meaning: &str, choices: &str) {
    add(format!(
        "unknown {key} {} was read as {meaning} (choices: {choices})",
        quoted(word)
    ));
}
