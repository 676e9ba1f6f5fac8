//! A public API as lines of text. Hidden items are absent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use public_api::PublicItem;
use public_api::tokens::Token;
use rustdoc_types::{Attribute, Crate, Id, Item, ItemEnum, StructKind, VariantKind};
use serde::{Deserialize, Serialize};

/// Auto traits that follow from private fields, and that no program of ours or a user's has reason to need.
const IGNORED_TRAITS: [&str; 3] = ["UnwindSafe for ", "Freeze for ", "UnsafeUnpin for "];

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Listing {
    /// Every signature, field, variant and impl.
    pub(super) items: BTreeSet<String>,
    /// Items whose members a program must list in full, in a literal, a match or an impl.
    pub(super) exhaustive: BTreeMap<String, BTreeSet<String>>,
}

impl Listing {
    /// Adds the crate that rustdoc has described in this file.
    pub(super) fn add(&mut self, json: &Path) -> Result<()> {
        let context = || format!("cannot read {}", json.display());
        let docs: Crate = serde_json::from_slice(&fs::read(json).with_context(context)?)?;
        let api = public_api::Builder::from_rustdoc_json(json).omit_blanket_impls(true);
        for public in api.build().with_context(context)?.items() {
            let item = &docs.index[&public.id()];
            let text = without_private_tuple(signature(public), item);
            if let ItemEnum::Impl(block) = &item.inner
                && (block.is_negative
                    || block.trait_.is_none()
                    || IGNORED_TRAITS.iter().any(|name| text.contains(name)))
            {
                continue;
            }
            if let Some(members) = exhaustive_members(item, &docs) {
                let names = members.iter().filter_map(|id| docs.index[id].name.clone());
                self.exhaustive.insert(text.clone(), names.collect());
            }
            self.items.insert(text);
        }
        Ok(())
    }
}

/// A program cannot tell whether a struct's fields have names if all of them are private.
fn without_private_tuple(text: String, item: &Item) -> String {
    if let ItemEnum::Struct(data) = &item.inner
        && let StructKind::Tuple(fields) = &data.kind
        && !fields.is_empty()
        && fields.iter().all(Option::is_none)
    {
        return text.replace(&format!("({})", vec!["_"; fields.len()].join(", ")), "");
    }
    text
}

/// `None` if the item has no members, or if a program cannot list them all.
fn exhaustive_members(item: &Item, docs: &Crate) -> Option<Vec<Id>> {
    if item.attrs.contains(&Attribute::NonExhaustive) {
        return None;
    }
    match &item.inner {
        ItemEnum::Struct(data) => match &data.kind {
            StructKind::Unit => Some(Vec::new()),
            StructKind::Tuple(fields) => fields.iter().copied().collect(),
            StructKind::Plain {
                fields,
                has_stripped_fields,
            } => (!has_stripped_fields).then(|| fields.clone()),
        },
        ItemEnum::Enum(data) => (!data.has_stripped_variants).then(|| data.variants.clone()),
        // The signature of a tuple variant lists its fields.
        ItemEnum::Variant(variant) => match &variant.kind {
            VariantKind::Struct {
                fields,
                has_stripped_fields: false,
            } => Some(fields.clone()),
            _ => None,
        },
        ItemEnum::Trait(data) => {
            let is_provided =
                |id: &Id| matches!(&docs.index[id].inner, ItemEnum::Function(function) if function.has_body);
            Some(data.items.iter().copied().filter(|id| !is_provided(id)).collect())
        }
        _ => None,
    }
}

/// The item's text. Our types that it mentions lose their module, which may be private and so may change.
fn signature(item: &PublicItem) -> String {
    let mut text = String::new();
    let (mut is_past_own_path, mut in_our_path) = (false, false);
    let mut tokens = item.tokens().peekable();
    while let Some(token) = tokens.next() {
        match token {
            Token::Identifier(_) if in_our_path && tokens.next_if(|next| next.text() == "::").is_some() => {
                continue;
            }
            Token::Identifier(name) => in_our_path = is_past_own_path && name.starts_with("laneway_"),
            Token::Symbol(symbol) if symbol == "::" => {}
            Token::Symbol(_) | Token::Keyword(_) => (is_past_own_path, in_our_path) = (true, false),
            _ => in_our_path = false,
        }
        text.push_str(token.text());
    }
    text
}
