//! A worker's requests for the output and the memos of the jobs that it runs.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_node::jobs::{Entry, NewEntries};
use laneway_wire::queues as wire;
use serde_json::value::RawValue;

use super::call::Call;
use super::settle::{echoes, results, text};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, waits};

pub(crate) async fn append(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let mut call = Call::read(gateway, request, &[]).await?;
    call.reserve_for_append().await?;
    let wire::AppendRequest { receipts, .. } = call.body()?;
    call.free_body();
    let queue = call.queue().await?;
    let items = receipts.into_iter().map(new_entries);
    let items = items.collect::<Result<Vec<_>, _>>()?;
    let outcomes = call.jobs().append(&queue, &items).await?;
    let results = results(&call, echoes(items.iter().map(|item| &item.receipt)), outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

fn new_entries(item: wire::JobAppend) -> Result<NewEntries, ApiError> {
    let output = item.output.into_iter().map(|entry| match entry.value {
        None if entry.reset && entry.repeat.is_empty() => Ok(Entry::RESET),
        _ if entry.reset => Err(ApiError::bad_request(
            "an entry with reset cannot have a value or repeat; nothing was done",
        )),
        value if entry.repeat.is_empty() => Ok(Entry::Value(or_null(value))),
        None => Ok(Entry::Repeat(entry.repeat)),
        Some(_) => Err(ApiError::bad_request(
            "an entry cannot have both value and repeat; nothing was done",
        )),
    });
    let memos = item.memos.into_iter().map(|memo| {
        let (key, value, output) = (memo.key, or_null(memo.value), memo.output);
        Ok(Entry::Memo { key, value, output })
    });
    Ok(NewEntries {
        receipt: item.receipt,
        at: item.at,
        entries: output.chain(memos).collect::<Result<_, _>>()?,
    })
}

fn or_null(value: Option<Box<RawValue>>) -> Bytes {
    value.map_or(Bytes::from_static(b"null"), text)
}

pub(crate) async fn memos(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::MemosRequest {
        receipt,
        cursor,
        waits,
        ..
    } = call.body()?;
    let queue = call.queue().await?;
    let (cursor, mut body) = (cursor.as_deref(), wire::MemoPage::default());
    if waits {
        let page = call.jobs().outcomes_of_delivery(&queue, &receipt, cursor).await?;
        body.outcomes = page.items.into_iter().map(waits::outcome).collect();
        body.next_cursor = page.next_cursor;
        return Ok(json::response(StatusCode::OK, &body));
    }
    let page = call.jobs().memos_of_delivery(&queue, &receipt, cursor).await?;
    for stored in page.items {
        let mut memo = wire::Memo::default();
        (memo.key, memo.value, memo.output) = (stored.key, json::raw(&stored.value), stored.output);
        body.memos.push(memo);
    }
    body.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &body))
}
