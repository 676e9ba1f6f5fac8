//! Finds the matching policies among many, without evaluating each.
//!
//! Each rule that needs a value in the message gets a bit. One walk over the message sets the bits of the
//! rules that its values meet, and only a policy that has all its bits is then evaluated.

use std::collections::HashMap;

use serde_json::Value;

use super::condition::{Condition, Item, Scalar};
use super::subject::any_item;
use super::{FilterPolicy, Key, Rule, Scope, Subject};

#[derive(Debug)]
pub struct FilterIndex<T> {
    entries: Vec<(Option<FilterPolicy>, T)>,
    /// For each entry, the bits of its rules.
    required: Vec<u32>,
    attributes: Field,
    body: Field,
}

/// The conditions on one key, and on the keys nested in it.
#[derive(Debug, Default)]
struct Field {
    exact: HashMap<Scalar<'static>, Vec<Mark>>,
    others: Vec<(Condition, Mark)>,
    children: HashMap<String, Field>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    entry: usize,
    bit: u32,
}

/// An entry without a policy matches every message.
impl<T> FromIterator<(Option<FilterPolicy>, T)> for FilterIndex<T> {
    fn from_iter<I: IntoIterator<Item = (Option<FilterPolicy>, T)>>(entries: I) -> Self {
        let entries = Vec::from_iter(entries);
        let (mut attributes, mut body) = (Field::default(), Field::default());
        let mut required = vec![0; entries.len()];
        for (entry, (policy, _)) in entries.iter().enumerate() {
            let Some(policy) = policy else { continue };
            let root = match policy.scope {
                Scope::Attributes => &mut attributes,
                Scope::Body => &mut body,
            };
            root.require(&policy.rules, entry, &mut required[entry]);
        }
        Self {
            entries,
            required,
            attributes,
            body,
        }
    }
}

impl<T> FilterIndex<T> {
    pub fn new(entries: impl IntoIterator<Item = (Option<FilterPolicy>, T)>) -> Self {
        entries.into_iter().collect()
    }

    /// In the order in which the entries were given.
    pub fn matching(&self, subject: &Subject<'_>) -> Vec<&T> {
        let mut missing = self.required.clone();
        for (root, scope) in [(&self.attributes, Scope::Attributes), (&self.body, Scope::Body)] {
            if !root.children.is_empty() {
                root.visit(subject.json(scope), &mut missing, subject);
            }
        }
        let mut found = Vec::new();
        for ((policy, value), missing) in self.entries.iter().zip(missing) {
            if missing == 0 && policy.as_ref().is_none_or(|policy| policy.matches(subject)) {
                found.push(value);
            }
        }
        found
    }
}

impl Field {
    /// Gives each rule the next free bit. Rules beyond the last bit are left to the evaluation.
    fn require(&mut self, rules: &[Rule], entry: usize, bits: &mut u32) {
        for rule in rules.iter().filter(|rule| needs_value(rule)) {
            if let Rule::Nested(key, rules) = rule {
                self.child(key).require(rules, entry, bits);
            } else if let Some(bit) = bits.checked_add(1) {
                *bits |= bit;
                self.add(rule, Mark { entry, bit });
            }
        }
    }

    /// Lets any condition within `rule` set the mark.
    fn add(&mut self, rule: &Rule, mark: Mark) {
        match rule {
            Rule::Leaf(key, conditions) => {
                let field = self.child(key);
                for condition in conditions {
                    match condition {
                        Condition::Equals(scalar) => {
                            field.exact.entry(scalar.clone()).or_default().push(mark)
                        }
                        other => field.others.push((other.clone(), mark)),
                    }
                }
            }
            Rule::Nested(key, rules) => rules.iter().for_each(|rule| self.child(key).add(rule, mark)),
            Rule::Or(branches) => branches.iter().flatten().for_each(|rule| self.add(rule, mark)),
        }
    }

    fn child(&mut self, key: &Key) -> &mut Self {
        self.children.entry(key.text.clone()).or_default()
    }

    fn visit(&self, value: &Value, missing: &mut [u32], subject: &Subject<'_>) {
        any_item(value, &mut |value| {
            let item = Item::from(value);
            let exact = item.scalar.as_ref().and_then(|scalar| self.exact.get(scalar));
            if subject.spend(1 + exact.map_or(0, Vec::len) + self.others.len()) {
                return true;
            }
            for mark in exact.into_iter().flatten() {
                missing[mark.entry] &= !mark.bit;
            }
            for (condition, mark) in &self.others {
                if missing[mark.entry] & mark.bit != 0 && condition.accepts(&item) {
                    missing[mark.entry] &= !mark.bit;
                }
            }
            for (key, value) in value.as_object().into_iter().flatten() {
                if let Some(child) = self.children.get(key) {
                    child.visit(value, missing, subject);
                }
            }
            false
        });
    }
}

/// False if the rule can hold for a message that has none of its keys. The walk does not follow paths, so it
/// may miss theirs.
fn needs_value(rule: &Rule) -> bool {
    match rule {
        Rule::Leaf(key, _) | Rule::Nested(key, _) if key.is_path => false,
        Rule::Leaf(_, conditions) => !conditions.iter().any(Condition::accepts_absence),
        Rule::Nested(_, rules) => rules.iter().any(needs_value),
        Rule::Or(branches) => branches.iter().all(|rules| rules.iter().any(needs_value)),
    }
}
