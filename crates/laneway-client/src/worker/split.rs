//! Requests that are too large for a proxy, or that one item makes unreadable.

use crate::LanewayError;

/// Sends `items` in order, halving a request that gets a 413. An item that gets one alone has it as its
/// result.
pub(super) async fn in_parts<'a, T, R, F>(
    items: &'a [T],
    request: impl Fn(&'a [T]) -> F,
) -> Result<Vec<Result<R, LanewayError>>, LanewayError>
where
    F: Future<Output = Result<Vec<Result<R, LanewayError>>, LanewayError>>,
{
    in_parts_after(LanewayError::is_too_large, items, request).await
}

/// [`in_parts`] for the errors that `splits` accepts.
pub(super) async fn in_parts_after<'a, T, R, F>(
    splits: fn(&LanewayError) -> bool,
    mut items: &'a [T],
    request: impl Fn(&'a [T]) -> F,
) -> Result<Vec<Result<R, LanewayError>>, LanewayError>
where
    F: Future<Output = Result<Vec<Result<R, LanewayError>>, LanewayError>>,
{
    let mut results = Vec::new();
    let mut limit = items.len();
    while !items.is_empty() {
        let (part, rest) = items.split_at(limit.min(items.len()));
        match request(part).await {
            Ok(more) => results.extend(more),
            Err(error) if !splits(&error) => return Err(error),
            Err(error) if part.len() == 1 => results.push(Err(error)),
            Err(_) => {
                limit = part.len() / 2;
                continue;
            }
        }
        items = rest;
    }
    Ok(results)
}
