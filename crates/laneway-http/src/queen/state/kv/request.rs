//! Validates KV operations, and turns them into those of the state store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use laneway_core::command::Block;
use laneway_core::state::{Action, Decimal, Key, Kind, NewValue, Operation};
use laneway_node::access::{Denied, Permission, Principal};
use laneway_node::transactions::{Fetch, StateOp, StateRequest};
use laneway_wire::state::*;
use serde_json::value::RawValue;

use super::plain_keys;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::quoted;
use crate::queen::state::{Api, page_limit, permission_for, position_of, ttl_seconds, whole_number};

pub(in crate::queen::state) const KV: Api = Api {
    code: "kv_bad_request",
    bad_body: "kv_bad_body",
    too_many: "kv_too_many_ops",
};

const OPS: [&str; 8] = [
    "get",
    "getMany",
    "getPrefix",
    "put",
    "putIfAbsent",
    "delete",
    "incr",
    "check",
];

/// The KV operations of a call or transaction.
#[derive(Debug, Default)]
pub(in crate::queen) struct KvCall {
    /// One for each operation of the request.
    pub(super) steps: Vec<(&'static str, Step)>,
    pub(super) operations: Vec<KvOp>,
}

/// An operation on one key.
#[derive(Debug)]
pub(super) struct KvOp {
    pub(super) operation: Operation,
    /// The value of a put.
    pub(super) value: Option<Json>,
    fetch: Fetch,
}

impl KvOp {
    fn read(key: &Key, action: Action, required: bool, fetch: Fetch) -> Self {
        Self {
            operation: Operation {
                key: key.clone(),
                action,
                required,
            },
            value: None,
            fetch,
        }
    }
}

#[derive(Debug)]
pub(super) enum Step {
    /// The index of its operation in the state store.
    One(usize),
    /// Its keys in request order, and their reads in key order.
    Many(Vec<Key>, Range<usize>),
    Prefix(Prefix),
}

#[derive(Debug)]
pub(in crate::queen::state) struct Prefix {
    pub(in crate::queen::state) prefix: Key,
    pub(in crate::queen::state) after: Option<String>,
    pub(in crate::queen::state) limit: usize,
    pub(in crate::queen::state) fetch: Fetch,
}

impl Prefix {
    pub(in crate::queen::state) fn of(given: KvOperation) -> Result<Self, ApiError> {
        let prefix = given.prefix.as_deref().unwrap_or_default();
        for text in [prefix, given.after.as_deref().unwrap_or_default()] {
            check_size(
                "kv_key_too_large",
                "the prefix or after",
                text.len(),
                KV_KEY_BYTES_MAX,
            )?;
        }
        Ok(Self {
            prefix: Key::new(Kind::Kv, namespace(&given)?, prefix),
            limit: page_limit(given.limit),
            fetch: if given.keys_only == Some(true) {
                Fetch::Nothing
            } else {
                Fetch::IfRoom
            },
            after: given.after,
        })
    }
}

impl KvCall {
    pub(in crate::queen::state) fn parse(
        given: &[&RawValue],
        in_transaction: bool,
    ) -> Result<Self, ApiError> {
        if in_transaction && given.len() > KV_TRANSACTION_OPERATIONS_MAX {
            return Err(KV.over(KV_TRANSACTION_OPERATIONS_MAX));
        }
        let parse = |(at, raw): (usize, &&RawValue)| {
            json::parse_limited(raw.get().as_bytes(), KV_KEYS_MAX, too_many_keys)
                .map_err(|error| KV.malformed(error).at("operation", at))
        };
        Self::new(
            given.iter().enumerate().map(parse).collect::<Result<_, _>>()?,
            in_transaction,
        )
    }

    pub(super) fn new(given: Vec<KvOperation>, in_transaction: bool) -> Result<Self, ApiError> {
        let keys_max = if in_transaction {
            KV_TRANSACTION_KEYS_MAX
        } else {
            KV_KEYS_MAX
        };
        if given
            .iter()
            .map(|given| given.keys.as_ref().map_or(1, Vec::len))
            .sum::<usize>()
            > keys_max
        {
            return Err(too_many_keys(keys_max));
        }
        let (mut call, mut written) = (Self::default(), BTreeSet::new());
        for (at, given) in given.into_iter().enumerate() {
            call.add(given, in_transaction, &mut written)
                .map_err(|error| error.at("operation", at))?;
        }
        // These reads come last, because they see all writes of the call.
        for (_, step) in &mut call.steps {
            if let Step::Many(keys, reads) = step {
                let start = call.operations.len();
                let sorted = BTreeMap::from_iter(keys.iter().map(|key| (key.name(), key)));
                let get = |key| KvOp::read(key, Action::Get, false, Fetch::IfRoom);
                call.operations.extend(sorted.into_values().map(get));
                *reads = start..call.operations.len();
            }
        }
        Ok(call)
    }

    fn add(
        &mut self,
        mut given: KvOperation,
        in_transaction: bool,
        written: &mut BTreeSet<Key>,
    ) -> Result<(), ApiError> {
        let Some(name) = position_of(given.op.as_deref(), &OPS).map(|at| OPS[at]) else {
            let op = quoted(given.op.as_deref().unwrap_or_default());
            return Err(KV.invalid(
                "kv_unknown_op",
                format!("op is {op}; it must be one of {}", OPS.join(", ")),
            ));
        };
        let step = match name {
            "getPrefix" if in_transaction => {
                let detail = "a prefix cannot be read in a transaction; use getMany";
                return Err(KV.invalid("kv_get_prefix_not_allowed_in_transaction", detail));
            }
            "getPrefix" if given.prefix.as_deref().is_none_or(str::is_empty) => {
                return Err(KV.invalid("kv_prefix_required", "getPrefix needs a prefix that is not empty"));
            }
            "getPrefix" => Step::Prefix(Prefix::of(given)?),
            "getMany" => {
                let (ns, names) = (namespace(&given)?, given.keys.as_ref());
                let names = names.ok_or_else(|| KV.invalid("kv_bad_key", "getMany needs keys"))?;
                Step::Many(
                    names.iter().map(|name| key(ns, name)).collect::<Result<_, _>>()?,
                    0..0,
                )
            }
            _ => {
                let key = key(namespace(&given)?, given.key.as_deref().unwrap_or_default())?;
                let value = given
                    .value
                    .take()
                    .filter(|_| name.starts_with("put"))
                    .map(compact)
                    .transpose()?;
                let (action, fetch) = action(name, &given, value.as_deref())?;
                if !action.is_read() && !written.insert(key.clone()) {
                    let detail = format!(
                        "key {} is written twice; a call may write a key once",
                        quoted(key.name())
                    );
                    return Err(KV.invalid("kv_duplicate_key_in_call", detail));
                }
                let operation = Operation {
                    key,
                    action,
                    required: given.required == Some(true),
                };
                self.operations.push(KvOp {
                    operation,
                    value,
                    fetch,
                });
                Step::One(self.operations.len() - 1)
            }
        };
        self.steps.push((name, step));
        Ok(())
    }

    pub(in crate::queen::state) fn permissions(&self) -> impl Iterator<Item = Permission> {
        self.operations
            .iter()
            .map(|it| permission_for(&it.operation.action))
    }

    /// Finds out which keys the call means, and checks the caller's access to them.
    pub(in crate::queen::state) async fn admit(
        &mut self,
        gateway: &Gateway,
        caller: &Principal,
    ) -> Result<(), ApiError> {
        caller.check_all(self.permissions())?;
        let listed = self.steps.iter_mut().flat_map(|(_, step)| match step {
            Step::Many(keys, _) => keys.as_mut_slice(),
            Step::One(..) | Step::Prefix(_) => &mut [],
        });
        let keys = self.operations.iter_mut().map(|it| &mut it.operation.key);
        let permits = keys.chain(listed).filter(|key| key.is_namespaced_permit());
        let versions = plain_keys::resolve(gateway, permits.collect()).await?;
        for KvOp { operation, .. } in &self.operations {
            check_key(caller, &operation.key)?;
        }
        for (_, step) in &self.steps {
            if let Step::Prefix(Prefix { prefix, .. }) = step {
                caller.check_queue(prefix.scope())?;
            }
        }
        if !versions.is_empty() {
            self.require_unchanged(&versions);
        }
        Ok(())
    }

    /// Checks these versions before the writes that could create such a key. Otherwise a plain entry that
    /// was deleted since [`plain_keys::resolve`] could come back, and hide the permit of its name.
    fn require_unchanged(&mut self, versions: &BTreeMap<Key, u64>) {
        let checks = Vec::from_iter(self.operations.iter().filter_map(|it| {
            let Operation { key, action, .. } = &it.operation;
            let expect = *versions.get(key)?;
            matches!(action, Action::Put { .. } | Action::Incr { .. })
                .then(|| KvOp::read(key, Action::Check { expect }, true, Fetch::Nothing))
        }));
        for (_, step) in &mut self.steps {
            match step {
                Step::One(at) => *at += checks.len(),
                Step::Many(_, reads) => *reads = reads.start + checks.len()..reads.end + checks.len(),
                Step::Prefix(_) => {}
            }
        }
        self.operations.splice(..0, checks);
    }

    /// Whether it changes nothing unless it creates a key.
    pub(super) fn must_create_key(&self) -> bool {
        let mut operations = self.operations.iter().map(|it| &it.operation);
        operations.any(|it| it.required && matches!(it.action, Action::Put { expect: Some(0), .. }))
    }

    /// Its operations must be the first of the request.
    pub(in crate::queen::state) fn add_to(&self, state: &mut StateRequest) {
        let most = self.operations.len() * (KV_VALUE_BYTES_MAX + 2 * KV_KEY_BYTES_MAX);
        state.room = KV_READ_BYTES_MAX.min(most as u64);
        state.operations = Vec::from_iter(self.operations.iter().map(|it| {
            let text = it.value.as_deref().map_or("", RawValue::get);
            StateOp::new(it.operation.clone(), text.as_bytes(), it.fetch)
        }));
    }
}

pub(super) fn check_key(caller: &Principal, key: &Key) -> Result<(), Denied> {
    caller.check_queue(if key.is_permit() {
        key.lock().0
    } else {
        key.scope()
    })
}

fn action(name: &str, given: &KvOperation, value: Option<&RawValue>) -> Result<(Action, Fetch), ApiError> {
    let bad_expect = |detail: &str| KV.invalid("kv_bad_expect", detail);
    let expect = given
        .expect
        .as_deref()
        .map(|json| whole_number(json).ok_or_else(|| bad_expect("expect must be a version, or 0")));
    let expect = expect.transpose()?;
    let number = |field: &str, json: &Option<Json>| {
        let bad = || {
            KV.invalid(
                "kv_bad_delta",
                format!("{field} must be a number below 10^20, with at most 18 decimal places"),
            )
        };
        json.as_deref()
            .map(|json| Decimal::parse(json.get()).ok_or_else(bad))
            .transpose()
    };
    Ok(match name {
        "get" => (Action::Get, Fetch::Always),
        "delete" => (Action::Delete { expect }, Fetch::Always),
        "check" => (
            Action::Check {
                expect: expect.ok_or_else(|| bad_expect("check needs expect"))?,
            },
            Fetch::IfRefused,
        ),
        "incr" if expect.is_some() => return Err(bad_expect("incr takes no expect; use min and max")),
        "incr" => {
            let delta = number("delta", &given.delta)?
                .ok_or_else(|| KV.invalid("kv_bad_delta", "incr needs delta"))?;
            let (min, max) = (number("min", &given.min)?, number("max", &given.max)?);
            (
                Action::Incr {
                    delta,
                    min,
                    max,
                    ttl_seconds: expiry(given)?,
                },
                Fetch::IfRefused,
            )
        }
        "putIfAbsent" if expect.is_some_and(|version| version > 0) => {
            return Err(bad_expect("putIfAbsent takes no expect"));
        }
        _ => {
            let value =
                value.ok_or_else(|| KV.invalid("kv_bad_value", "a put needs a value; null is one"))?;
            let value = Decimal::parse(value.get())
                .map_or_else(|| NewValue::Frame(Block::default()), NewValue::Number);
            let expect = if name == "putIfAbsent" { Some(0) } else { expect };
            (
                Action::Put {
                    value,
                    ttl_seconds: expiry(given)?,
                    expect,
                },
                Fetch::IfRefused,
            )
        }
    })
}

fn expiry(given: &KvOperation) -> Result<Option<u64>, ApiError> {
    match (&given.ttl_seconds, given.forever) {
        (None, Some(true)) => Ok(None),
        (Some(json), None | Some(false)) => ttl_seconds(json).map(Some).ok_or_else(|| {
            KV.invalid(
                "kv_bad_ttl",
                format!("ttlSeconds must be a whole number from 1 to {TTL_SECONDS_MAX}"),
            )
        }),
        _ => Err(KV.invalid(
            "kv_expiry_not_specified",
            "a write needs exactly one of ttlSeconds and forever: true",
        )),
    }
}

fn namespace(given: &KvOperation) -> Result<&str, ApiError> {
    check_namespace(given.ns.as_deref().unwrap_or_default())
}

pub(crate) fn check_namespace(ns: &str) -> Result<&str, ApiError> {
    let is_plain = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    if ns.len() <= KV_NAMESPACE_BYTES_MAX
        && ns.starts_with(is_plain)
        && ns.chars().all(|char| is_plain(char) || "._-".contains(char))
    {
        return Ok(ns);
    }
    let rule = "lower-case letters, digits, dots, underscores and hyphens, and starts with a letter or digit";
    Err(KV.invalid(
        "kv_bad_namespace",
        format!(
            "ns is {}; a namespace has 1 to {KV_NAMESPACE_BYTES_MAX} {rule}",
            quoted(ns)
        ),
    ))
}

pub(super) fn key(ns: &str, name: &str) -> Result<Key, ApiError> {
    if name.is_empty() || name.contains('\0') {
        return Err(KV.invalid("kv_bad_key", "a key must not be empty or contain NUL"));
    }
    check_size("kv_key_too_large", "the key", name.len(), KV_KEY_BYTES_MAX)?;
    Ok(Key::kv(ns, name))
}

/// The limit on a value does not count white space between its tokens.
fn compact(value: Json) -> Result<Json, ApiError> {
    if value.get().len() <= KV_VALUE_BYTES_MAX {
        return Ok(value);
    }
    let (mut text, mut in_string, mut is_escaped) = (String::from(Box::<str>::from(value)), false, false);
    text.retain(|char| {
        in_string ^= char == '"' && !is_escaped;
        is_escaped = char == '\\' && !is_escaped;
        in_string || !char.is_ascii_whitespace()
    });
    check_size("kv_value_too_large", "the value", text.len(), KV_VALUE_BYTES_MAX)?;
    Ok(RawValue::from_string(text).expect("JSON stays JSON without white space"))
}

fn check_size(reason: &'static str, what: &str, bytes: usize, max: usize) -> Result<(), ApiError> {
    let too_large = || ApiError::too_large_for(what, bytes, max).with_reason(KV.code, reason);
    (bytes <= max).then_some(()).ok_or_else(too_large)
}

pub(super) fn too_many_keys(max: usize) -> ApiError {
    KV.invalid(
        "kv_too_many_keys",
        format!("the operations of this call may name {max} keys together"),
    )
}
