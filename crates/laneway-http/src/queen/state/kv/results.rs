//! The results of KV operations.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::state::{Action, Key, Verdict};
use laneway_node::Buffer;
use laneway_node::transactions::{Fetch, Found, StateResult};
use laneway_wire::state::{KV_READ_BYTES_MAX, KvPrecondition, KvResult, KvRow};
use serde_json::value::RawValue;

use super::request::{KvCall, Prefix, Step};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queen::state::{page, value_of};
use crate::stamp;

/// The usual text of a result, without its key and value.
const RESULT_BYTES: u64 = 256;

impl KvCall {
    pub(in crate::queen::state) async fn results(
        &self,
        gateway: &Gateway,
        results: &[StateResult],
    ) -> Result<Vec<KvResult>, ApiError> {
        let mut all = Vec::with_capacity(self.steps.len());
        self.for_each_result(gateway, results, |result| all.push(result))
            .await?;
        Ok(all)
    }

    /// The JSON of [`laneway_wire::state::Results`]. Each result copies its value, and a read is charged for
    /// only the stored values and this text, so the results are encoded one at a time.
    pub(super) async fn encode_results(
        &self,
        gateway: &Gateway,
        results: &[StateResult],
    ) -> Result<Bytes, ApiError> {
        let found = results.iter().flat_map(|result| &result.found);
        let bytes = found.map(Found::bytes).sum::<u64>() + RESULT_BYTES * self.steps.len() as u64;
        let mut text = Buffer::with_capacity(usize::try_from(bytes).unwrap_or(0));
        text.extend(br#"{"results":["#);
        self.for_each_result(gateway, results, |result| {
            if result.index > 0 {
                text.extend(b",");
            }
            serde_json::to_writer(&mut text, &result).expect("plain data is written to memory");
        })
        .await?;
        text.extend(b"]}");
        Ok(text.into())
    }

    /// Also lists the prefixes, which therefore see the call's writes.
    async fn for_each_result(
        &self,
        gateway: &Gateway,
        results: &[StateResult],
        mut take: impl FnMut(KvResult),
    ) -> Result<(), ApiError> {
        super::audit::record_freed_locks(gateway, &self.operations, results).await;
        let mut room = KV_READ_BYTES_MAX;
        for (index, (op, step)) in self.steps.iter().enumerate() {
            let result = match step {
                Step::One(at) => self.one(*at, &results[*at])?,
                Step::Many(keys, reads) => many(keys, &results[reads.clone()], &mut room)?,
                Step::Prefix(prefix) => list(gateway, prefix, &mut room).await?,
            };
            take(KvResult {
                index,
                op: (*op).to_owned(),
                ..result
            });
        }
        Ok(())
    }

    /// Drops the record of each put whose TTL passed before it committed, so that it is reported as expired.
    pub(super) fn forget_expired(&self, gateway: &Gateway, elapsed: Duration, results: &mut [StateResult]) {
        for (op, result) in self.operations.iter().zip(results) {
            // The time of the call may have gone into finding a leader, and the two nodes' clocks may differ.
            if let Action::Put {
                ttl_seconds: Some(ttl),
                ..
            } = op.operation.action
                && elapsed.as_secs() >= ttl
                && result.verdict.is_applied()
            {
                let now = gateway.node.message_queues().now();
                result
                    .found
                    .retain(|found| found.deadline.is_none_or(|deadline| now < deadline));
            }
        }
    }

    /// `at` is the index of the failed operation in the state store.
    pub(in crate::queen::state) fn precondition(
        &self,
        at: usize,
        result: &StateResult,
    ) -> Result<KvPrecondition, ApiError> {
        let is_it = |(_, step): &(&str, Step)| matches!(step, Step::One(other) if *other == at);
        // The only required operations without a step are those of `require_unchanged`.
        let failed_index = self.steps.iter().position(is_it).ok_or_else(|| {
            let key = quoted(self.operations[at].operation.key.name());
            ApiError::overloaded(format!("key {key} changed during this call; nothing was done"))
        })?;
        let failed = self.one(at, result)?;
        Ok(KvPrecondition {
            ok: false,
            reason: "kv_precondition".to_owned(),
            failed_index,
            kv_reason: failed.reason.unwrap_or_default(),
            version: failed.version.unwrap_or_default(),
            value: failed.value.unwrap_or_default(),
        })
    }

    fn one(&self, at: usize, result: &StateResult) -> Result<KvResult, ApiError> {
        let (operation, found) = (&self.operations[at].operation, result.found.first());
        let (key, stored) = (
            Some(operation.key.name().to_owned()),
            found.map(value_of).transpose()?.flatten(),
        );
        let version = found.map(|found| found.record.id.version);
        if operation.action == Action::Get {
            return Ok(KvResult {
                found: Some(found.is_some()),
                key,
                value: stored,
                version,
                expires_at: found.map(|found| found.deadline.map(stamp::micros)),
                updated_at: found.map(|found| stamp::micros(found.record.time)),
                ..KvResult::default()
            });
        }
        let is_put = matches!(operation.action, Action::Put { .. });
        let reason = match result.verdict {
            Verdict::Applied if is_put && found.is_none() => Some("expired"),
            Verdict::Applied | Verdict::Repeated => None,
            Verdict::Exists => Some("exists"),
            Verdict::Absent => Some("absent"),
            Verdict::Version => Some("version"),
            Verdict::Limit => Some("limit"),
            Verdict::Type => Some("type"),
        };
        let value = match (&operation.action, reason) {
            (Action::Check { .. }, None) => None,
            (Action::Put { .. }, None) => self.operations[at].value.clone(),
            (_, Some("limit")) => stored.or_else(|| RawValue::from_string("0".to_owned()).ok()),
            _ => Some(stored.unwrap_or_default()),
        };
        let deadline = found
            .and_then(|found| found.deadline)
            .filter(|_| is_put && reason.is_none());
        Ok(KvResult {
            expires_at: deadline.map(|deadline| Some(stamp::micros(deadline))),
            applied: Some(reason.is_none()),
            reason: reason.map(str::to_owned),
            key,
            value,
            version: Some(version.unwrap_or(0)),
            ..KvResult::default()
        })
    }
}

fn many(keys: &[Key], results: &[StateResult], room: &mut u64) -> Result<KvResult, ApiError> {
    let (mut rows, mut truncated) = (Vec::new(), false);
    let all = || results.iter().flat_map(|result| &result.found);
    for found in all() {
        let row = row(found, Fetch::IfRoom)?;
        truncated = *room == 0 || row.value.is_none();
        if truncated {
            break;
        }
        *room = room.saturating_sub(found.bytes());
        rows.push(row);
    }
    let mut listed: BTreeSet<&Key> = all().map(|found| &found.record.key).collect();
    let missing = keys
        .iter()
        .filter(|key| listed.insert(key))
        .map(|key| key.name().to_owned());
    Ok(KvResult {
        rows: Some(rows),
        missing: Some(missing.collect()),
        truncated: Some(truncated),
        ..KvResult::default()
    })
}

/// Without room it still returns one row, so that paging goes on.
async fn list(gateway: &Gateway, given: &Prefix, room: &mut u64) -> Result<KvResult, ApiError> {
    let limit = if *room == 0 { 1 } else { given.limit };
    let listing = gateway
        .node
        .state()
        .list_keys(given.prefix.clone(), given.after.as_deref(), limit, given.fetch)
        .await?;
    *room = room.saturating_sub(listing.rows.iter().map(|(_, found)| found.bytes()).sum());
    let page = page(listing, |(_, found)| row(&found, given.fetch))?;
    Ok(KvResult {
        rows: Some(page.rows),
        truncated: Some(page.truncated),
        next_after: Some(page.next_after),
        ..KvResult::default()
    })
}

pub(in crate::queen::state) fn row(found: &Found, fetch: Fetch) -> Result<KvRow, ApiError> {
    Ok(KvRow {
        key: found.record.key.name().to_owned(),
        value: value_of(found)?.filter(|_| fetch != Fetch::Nothing),
        version: found.record.id.version,
        expires_at: found.deadline.map(stamp::micros),
        updated_at: stamp::micros(found.record.time),
    })
}
