//! `POST /api/v1/locks`

use std::collections::BTreeSet;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::join_all;
use laneway_core::state::{Action, Key, LOCK_NAMESPACE, Value, Verdict, namespace_of};
use laneway_node::access::Permission;
use laneway_node::transactions::{Fetch, Found, StateResult};
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::state::*;
use serde::Deserialize;
use tokio::time::Instant;

use super::{Api, op, position_of, run, ttl_seconds};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::{json, stamp};

const LOCKS: Api = Api {
    code: "locks_bad_request",
    bad_body: "locks_bad_body",
    too_many: "locks_too_many_ops",
};

const OPS: [&str; 4] = ["acquire", "renew", "release", "get"];

/// How often a call acquires again because its permits expired before it could respond.
const REPEATS_MAX: usize = 2;

/// The key that [`LockOperation`] has no field for.
#[derive(Deserialize)]
struct Namespace {
    namespace: Option<Json>,
}

#[derive(Debug)]
pub(super) struct LockOp {
    op: &'static str,
    key: Key,
    action: Action,
}

impl LockOp {
    /// Whether the permit that it has acquired or renewed may have expired already.
    fn is_late(&self, sent: Instant, result: &LockResult) -> bool {
        let (Action::AcquireCounted { ttl_seconds, .. } | Action::Renew { ttl_seconds, .. }) = self.action
        else {
            return false;
        };
        result.token.is_some() && sent.elapsed().as_secs() >= ttl_seconds
    }
}

fn permissions(operations: &[LockOp]) -> impl Iterator<Item = Permission> {
    operations.iter().map(|it| super::permission_for(&it.action))
}

/// The permissions that this body asks for.
pub(crate) fn permissions_of(body: &[u8]) -> Option<Vec<Permission>> {
    Some(permissions(&parse(body).ok()?).collect())
}

pub(crate) async fn call(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let operations = parse(&received.bytes)?;
    let gateway = gateway.requiring(permissions(&operations));
    let caller = gateway.principal();
    caller.check_all(permissions(&operations))?;
    for LockOp { key, .. } in &operations {
        caller.check_queue(key.lock().0)?;
    }
    let results = run_all(&gateway, &operations).await?;
    Ok(json::response(StatusCode::OK, &Results { results }))
}

/// Returns no permit whose TTL has passed: a late acquire is repeated, and a late renewal is lost.
async fn run_all(gateway: &Gateway, operations: &[LockOp]) -> Result<Vec<LockResult>, ApiError> {
    let mut sent = vec![Instant::now(); operations.len()];
    let all = operations.iter().enumerate();
    let all = join_all(all.map(|(index, operation)| run_one(gateway, index, operation))).await;
    let mut results = all.into_iter().collect::<Result<Vec<_>, _>>()?;
    for repeats in 0.. {
        let (mut acquires, late) = (Vec::new(), operations.iter().zip(&sent).zip(&mut results));
        for ((operation, _), result) in late.filter(|((op, sent), result)| op.is_late(**sent, result)) {
            if operation.op == "acquire" {
                acquires.push(Box::pin(acquire_again(gateway, operation, result.clone())));
            } else {
                (result.renewed, result.reason) = (Some(false), Some("lost".to_owned()));
                (result.token, result.owner, result.guard) = (None, None, None);
                result.holders = Some(Vec::new());
            }
        }
        if acquires.is_empty() {
            break;
        }
        if repeats == REPEATS_MAX {
            return Err(RequestError {
                class: ErrorClass::Unavailable,
                code: "retry",
                message: "commits take longer than the lock's ttlSeconds; retry, or raise it".to_owned(),
            }
            .into());
        }
        for repeated in join_all(acquires).await {
            let (at, result) = repeated?;
            let index = result.index;
            (sent[index], results[index]) = (at, result);
        }
    }
    Ok(results)
}

/// Also returns when the new acquire was sent.
async fn acquire_again(
    gateway: &Gateway,
    operation: &LockOp,
    late: LockResult,
) -> Result<(Instant, LockResult), ApiError> {
    // The late permit may still be live, and would then be in the way.
    if !late.already {
        let (permit, release) = (
            operation.key.with_number(late.slot),
            Action::Delete { expect: late.token },
        );
        run(gateway, vec![op(permit, release, Fetch::Nothing)], 0).await?;
    }
    let sent = Instant::now();
    Ok((sent, run_one(gateway, late.index, operation).await?))
}

pub(super) fn parse(body: &[u8]) -> Result<Vec<LockOp>, ApiError> {
    let (mut operations, mut names, mut permits) = (Vec::<LockOp>::new(), BTreeSet::new(), 0);
    for (at, raw) in LOCKS
        .operations(body, LOCK_OPERATIONS_MAX)?
        .into_iter()
        .enumerate()
    {
        let operation = validate(raw.get().as_bytes()).map_err(|error| error.at("operation", at))?;
        if operations
            .first()
            .is_some_and(|first| first.key.scope() != operation.key.scope())
        {
            return Err(LOCKS.invalid(
                "locks_mixed_namespaces",
                "all locks of a call must have the same namespace",
            ));
        }
        let name = operation.key.lock().0;
        if !names.insert(name.to_owned()) {
            return Err(LOCKS.invalid(
                "locks_duplicate_name_in_call",
                format!("a call may name lock {} once", quoted(name)),
            ));
        }
        permits += if let Action::AcquireCounted { limit, .. } = operation.action {
            limit
        } else {
            1
        };
        operations.push(operation);
    }
    if permits > LOCK_PERMITS_MAX {
        return Err(LOCKS.invalid(
            "locks_too_many_slots",
            format!("the limits of a call may add up to {LOCK_PERMITS_MAX}"),
        ));
    }
    Ok(operations)
}

/// The KV namespace of an operation's permits.
fn kv_namespace(operation: &[u8]) -> Result<String, ApiError> {
    let Namespace { namespace } = json::parse(operation).map_err(|error| LOCKS.malformed(error))?;
    let Some(given) = namespace.filter(|given| given.get() != r#""""#) else {
        return Ok(LOCK_NAMESPACE.to_owned());
    };
    let bytes_max = KV_NAMESPACE_BYTES_MAX - LOCK_NAMESPACE.len() - 1;
    let name: String = serde_json::from_str(given.get()).unwrap_or_default();
    if name.len() <= bytes_max && !name.starts_with("queen-") && super::kv::check_namespace(&name).is_ok() {
        return Ok(format!("{LOCK_NAMESPACE}.{name}"));
    }
    let rule = "must match [a-z0-9][a-z0-9._-]*, and must not start with queen-";
    Err(LOCKS.invalid(
        "locks_bad_namespace",
        format!("a namespace has up to {bytes_max} bytes, {rule}"),
    ))
}

fn validate(operation: &[u8]) -> Result<LockOp, ApiError> {
    let given: LockOperation = json::parse(operation).map_err(|error| LOCKS.malformed(error))?;
    let Some(op) = position_of(given.op.as_deref(), &OPS).map(|at| OPS[at]) else {
        return Err(LOCKS.invalid(
            "locks_unknown_op",
            format!("op must be one of {}", OPS.join(", ")),
        ));
    };
    let name = check_names(&given)?;
    let ttl = || {
        let seconds = given
            .ttl_seconds
            .as_deref()
            .and_then(ttl_seconds)
            .filter(|_| given.forever != Some(true));
        seconds.ok_or_else(|| {
            LOCKS.invalid(
                "locks_bad_ttl",
                format!(
                    "{op} needs ttlSeconds, a whole number from 1 to {TTL_SECONDS_MAX}; no lock lasts forever"
                ),
            )
        })
    };
    let token = || {
        let token = given
            .token
            .and_then(|token| u64::try_from(token).ok())
            .filter(|token| *token > 0);
        token.ok_or_else(|| {
            LOCKS.invalid(
                "locks_bad_token",
                format!("{op} needs the token of the last acquire or renewal"),
            )
        })
    };
    let (owner, slot) = (given.owner.clone(), || {
        within("locks_bad_slot", "slot", given.slot, 0).map(Some)
    });
    let (number, action) = match op {
        "acquire" => (
            None,
            Action::AcquireCounted {
                owner,
                ttl_seconds: ttl()?,
                limit: within("locks_bad_limit", "limit", given.limit, 1)?,
            },
        ),
        "renew" => (
            slot()?,
            Action::Renew {
                owner,
                ttl_seconds: ttl()?,
                token: token()?,
            },
        ),
        "release" => (
            slot()?,
            Action::Delete {
                expect: Some(token()?),
            },
        ),
        _ => (None, Action::Holders),
    };
    Ok(LockOp {
        op,
        key: Key::kv(&kv_namespace(operation)?, &format!("{name}#0")).with_number(number),
        action,
    })
}

/// Returns the name of the lock.
fn check_names(given: &LockOperation) -> Result<&str, ApiError> {
    let fits =
        |text: &str| (1..=LOCK_NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
    let rule = format!("must have 1 to {LOCK_NAME_BYTES_MAX} bytes, and no control character");
    if !given.owner.as_deref().is_none_or(fits) {
        return Err(LOCKS.invalid("locks_bad_owner", format!("owner {rule}")));
    }
    let name = given
        .name
        .as_deref()
        .filter(|name| fits(name) && !name.contains('#'));
    name.ok_or_else(|| LOCKS.invalid("locks_bad_name", format!("name {rule} or #")))
}

/// One of the [`LOCK_LIMIT_MAX`] numbers from `first` on, which is also the default.
fn within(reason: &'static str, field: &str, given: Option<i64>, first: u32) -> Result<u32, ApiError> {
    let last = first + LOCK_LIMIT_MAX - 1;
    let number = given.map_or(Some(first), |number| u32::try_from(number).ok());
    let number = number.filter(|number| (first..=last).contains(number));
    number.ok_or_else(|| LOCKS.invalid(reason, format!("{field} must be from {first} to {last}")))
}

async fn run_one(gateway: &Gateway, index: usize, operation: &LockOp) -> Result<LockResult, ApiError> {
    let run = async |key, action| {
        Ok::<_, ApiError>(
            run(gateway, vec![op(key, action, Fetch::Nothing)], 0)
                .await?
                .results
                .remove(0),
        )
    };
    let StateResult { verdict, mut found } = run(operation.key.clone(), operation.action.clone()).await?;
    let (op, name, applied) = (operation.op, operation.key.lock().0, verdict.is_applied());
    let mut result = LockResult {
        index,
        op: op.to_owned(),
        name: name.to_owned(),
        acquired: (op == "acquire").then_some(applied),
        renewed: (op == "renew").then_some(applied),
        released: (op == "release").then_some(applied),
        held: (op == "get").then_some(!found.is_empty()),
        already: verdict == Verdict::Repeated,
        slot: operation.key.lock().1,
        ..LockResult::default()
    };
    if op == "get" {
        result.holders = Some(found.iter().map(holder).collect());
    } else if !applied {
        if op != "acquire" {
            found = run(operation.key.with_number(None), Action::Holders).await?.found;
        }
        let brief = |LockHolder { slot, owner, .. }| LockHolder {
            slot,
            owner,
            ..LockHolder::default()
        };
        result.holders = Some(found.iter().map(holder).map(brief).collect());
        result.reason = Some(if op == "acquire" { "held" } else { "lost" }.to_owned());
    } else if let Some(permit) = found.first().filter(|_| op != "release") {
        let LockHolder {
            slot, owner, token, ..
        } = holder(permit);
        (result.slot, result.owner, result.token) = (Some(slot), Some(owner), token);
        result.guard = Some(LockGuard {
            op: "check".to_owned(),
            ns: namespace_of(permit.record.key.scope()),
            key: permit.record.key.name().to_owned(),
            expect: permit.record.id.version,
            required: true,
        });
    }
    Ok(result)
}

fn holder(Found { record, deadline, .. }: &Found) -> LockHolder {
    // A permit that was written through the KV routes has no owner.
    let (owner, since) = match &record.value {
        Value::Permit(permit) => (permit.owner.clone(), permit.since),
        _ => (None, record.time),
    };
    LockHolder {
        slot: record.key.lock().1.unwrap_or_default(),
        owner,
        token: Some(record.id.version),
        since: Some(stamp::micros(since)),
        expires_at: deadline.map(stamp::micros),
        renewed_at: Some(stamp::micros(record.time)),
    }
}
