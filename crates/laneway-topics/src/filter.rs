//! Filter policies, in the language of Amazon SNS: which messages a subscription wants.

mod condition;
mod index;
mod subject;
#[cfg(test)]
mod tests;

use laneway_node::bounded_json;
use serde_json::{Map, Value};

use self::condition::Condition;
pub use self::index::FilterIndex;
pub(crate) use self::subject::COMPARISONS_MAX;
pub use self::subject::Subject;
use self::subject::any_item;

const POLICY_BYTES_MAX: usize = 20 * 1024;
const TOP_LEVEL_KEYS_MAX: usize = 5;
const COMBINATIONS_MAX: usize = 150;
/// Nested objects and `$or` lists together.
const NESTING_MAX: usize = 32;

/// The memory of a rule and of a condition, each with its entries in a [`FilterIndex`].
const RULE_BYTES: usize = 1_280;
const CONDITION_BYTES: usize = 384;

/// The part of a message that a policy looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    Attributes,
    Body,
}

#[derive(Clone, Debug)]
pub struct FilterPolicy {
    scope: Scope,
    rules: Vec<Rule>,
}

/// One key of a policy. All rules of an object must hold.
#[derive(Clone, Debug)]
enum Rule {
    /// The key's value meets one of the conditions.
    Leaf(Key, Vec<Condition>),
    Nested(Key, Vec<Rule>),
    Or(Vec<Vec<Rule>>),
}

#[derive(Clone, Debug)]
struct Key {
    text: String,
    /// In a body, each dot may also step into an object.
    is_path: bool,
}

impl FilterPolicy {
    /// The error is a sentence for the user, and quotes nothing from `text`.
    pub fn parse(text: &str, scope: Scope) -> Result<Self, String> {
        if text.len() > POLICY_BYTES_MAX {
            return Err(format!(
                "a filter policy can have at most {POLICY_BYTES_MAX} bytes"
            ));
        }
        let policy = bounded_json::parse(text.as_bytes());
        let policy = policy.map_err(|error| format!("the filter policy is not JSON: {error}"))?;
        let Value::Object(members) = policy else {
            return Err("a filter policy must be a JSON object".into());
        };
        if members.len() > TOP_LEVEL_KEYS_MAX {
            return Err(format!(
                "a filter policy can have at most {TOP_LEVEL_KEYS_MAX} top-level keys"
            ));
        }
        let rules = parse_rules(&members, scope, 1)?;
        if combinations(&rules, 1) > COMBINATIONS_MAX {
            return Err(format!(
                "a filter policy can have at most {COMBINATIONS_MAX} combinations of values"
            ));
        }
        Ok(Self { scope, rules })
    }

    /// The memory that it takes in a [`FilterIndex`], at most.
    pub(crate) fn memory_bytes(&self) -> usize {
        memory_bytes(&self.rules)
    }

    pub fn matches(&self, subject: &Subject<'_>) -> bool {
        let holds = |root: &Value| root.is_object() && all_hold(&self.rules, root, subject);
        self.rules.is_empty() || holds(subject.json(self.scope))
    }
}

fn parse_rules(members: &Map<String, Value>, scope: Scope, nesting: usize) -> Result<Vec<Rule>, String> {
    if nesting > NESTING_MAX {
        return Err(format!(
            "a filter policy can nest at most {NESTING_MAX} levels deep"
        ));
    }
    let inner = |value: &Value| match value {
        Value::Object(members) if !members.is_empty() => parse_rules(members, scope, nesting + 1),
        _ => Err("a nested filter policy must be an object with at least one key".into()),
    };
    let key_of = |text: &str| Key {
        text: text.to_owned(),
        is_path: scope == Scope::Body && text.contains('.'),
    };
    let parse = |(key, value): (&String, &Value)| match (key.as_str(), value) {
        ("$or", Value::Array(branches)) if branches.len() >= 2 => {
            branches.iter().map(inner).collect::<Result<_, _>>().map(Rule::Or)
        }
        ("$or", _) => Err("$or in a filter policy needs a list of at least two policies".into()),
        (_, Value::Array(list)) if !list.is_empty() => {
            let conditions = list.iter().map(Condition::parse).collect::<Result<_, _>>()?;
            Ok(Rule::Leaf(key_of(key), conditions))
        }
        (_, Value::Object(_)) if scope == Scope::Body => Ok(Rule::Nested(key_of(key), inner(value)?)),
        (_, Value::Object(_)) => Err("only a filter policy on the message body can nest".into()),
        _ => Err("each key of a filter policy needs a list of at least one condition".into()),
    };
    members.iter().map(parse).collect()
}

/// Amazon's measure of complexity. Keys multiply, and the branches of an `$or` add up.
fn combinations(rules: &[Rule], depth: usize) -> usize {
    let of_rule = |rule: &Rule| match rule {
        Rule::Leaf(_, conditions) => conditions.len() * depth,
        Rule::Nested(_, rules) => combinations(rules, depth + 1),
        Rule::Or(branches) => branches
            .iter()
            .map(|rules| combinations(rules, depth))
            .fold(0, usize::saturating_add),
    };
    rules.iter().map(of_rule).fold(1, usize::saturating_mul)
}

fn memory_bytes(rules: &[Rule]) -> usize {
    let of_condition = |condition: &Condition| CONDITION_BYTES + condition.heap_bytes();
    let of_rule = |rule: &Rule| match rule {
        Rule::Leaf(key, conditions) => {
            2 * key.text.len() + conditions.iter().map(of_condition).sum::<usize>()
        }
        Rule::Nested(key, rules) => 2 * key.text.len() + memory_bytes(rules),
        Rule::Or(branches) => branches.iter().map(|rules| memory_bytes(rules)).sum(),
    };
    rules.iter().map(|rule| RULE_BYTES + of_rule(rule)).sum()
}

/// A `parent` that is not an object has no keys.
fn all_hold(rules: &[Rule], parent: &Value, subject: &Subject<'_>) -> bool {
    rules.iter().all(|rule| {
        let mut is_present = false;
        match rule {
            Rule::Leaf(key, conditions) => {
                let holds = any_value(parent, &key.text, key.is_path, subject, &mut |value| {
                    is_present = true;
                    any_item(value, &mut |item| {
                        let item = item.into();
                        subject.spend(conditions.len())
                            || conditions.iter().any(|condition| condition.accepts(&item))
                    })
                });
                holds || !is_present && conditions.iter().any(Condition::accepts_absence)
            }
            Rule::Nested(key, rules) => {
                let holds = any_value(parent, &key.text, key.is_path, subject, &mut |value| {
                    is_present |= value.as_array().is_none_or(|items| !items.is_empty());
                    any_item(value, &mut |item| {
                        subject.spend(rules.len()) || all_hold(rules, item, subject)
                    })
                });
                holds || !is_present && all_hold(rules, &Value::Null, subject)
            }
            Rule::Or(branches) => branches.iter().any(|rules| all_hold(rules, parent, subject)),
        }
    })
}

/// Whether `test` holds for any value that `key` names in `parent`. A path names one for each way to split it
/// at its dots.
fn any_value(
    parent: &Value,
    key: &str,
    is_path: bool,
    subject: &Subject<'_>,
    test: &mut dyn FnMut(&Value) -> bool,
) -> bool {
    if parent.get(key).is_some_and(&mut *test) {
        return true;
    }
    // Searching a long key for dots is work too.
    is_path
        && (subject.spend(1 + key.len() / 16)
            || key.match_indices('.').any(|(at, _)| {
                let mut below = |item| any_value(item, &key[at + 1..], true, subject, test);
                subject.spend(1)
                    || parent
                        .get(&key[..at])
                        .is_some_and(|value| any_item(value, &mut below))
            }))
}
