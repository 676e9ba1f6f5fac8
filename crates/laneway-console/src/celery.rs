//! Finds the result of a Celery task in KV. The Python package's `celery/_results.py` writes it.
//!
//! Its key starts with a prefix that only the application knows. So the search lists one key of each family
//! and skips the rest, which takes a few calls for each application, however many results it has.

use std::collections::{BTreeMap, BTreeSet};

use minijinja::{Value, context};
use serde_json::value::RawValue;
use url::form_urlencoded::Serializer;

use crate::api::{Api, ApiResponse, list};

const NAMESPACE: &str = "celery";
const RESULTS: &str = "celery-task-meta-";
const OTHER_FAMILIES: [&str; 9] = [
    "binding/",
    "celery-taskset-meta-",
    "chord-count/",
    "chord/",
    "chunk/",
    "horizon/",
    "restarts/",
    "revoked/",
    "sent/",
];
const STEPS_MAX: usize = 100;

pub(crate) fn find_result<F: Fn(&str) -> Option<ApiResponse>>(api: &Api<F>, id: &str) -> Option<Value> {
    let mut steps = 0..STEPS_MAX;
    for namespace in namespaces(api) {
        let first_row = |parameter: &str, value: &str| {
            let query = Serializer::new(String::new())
                .extend_pairs([("ns", namespace.as_str()), ("limit", "1"), (parameter, value)])
                .finish();
            let page = api.get(&format!("/api/v1/resources/kv/list?{query}")).ok()?;
            list(&page, "rows").pop()
        };
        steps.next()?;
        let mut next = first_row("prefix", "");
        while let Some(row) = next {
            steps.next()?;
            let key = text(&row, "key");
            let family = family_of(&key);
            let wanted = format!("{family}{id}");
            if family.ends_with(RESULTS)
                && let Some(found) = first_row("prefix", &wanted)
                && text(&found, "key") == wanted
            {
                return describe(&namespace, found);
            }
            next = first_row("after", &format!("{family}{}", char::MAX));
        }
    }
    None
}

fn namespaces<F: Fn(&str) -> Option<ApiResponse>>(api: &Api<F>) -> BTreeSet<String> {
    if let Ok(page) = api.get("/api/v1/resources/kv/namespaces?limit=1000") {
        let names = list(&page, "rows").into_iter().map(|row| text(&row, "name"));
        return names.filter(|name| name.contains(NAMESPACE)).collect();
    }
    // A key for `shop.*` cannot list namespaces, but its queues suggest `shop.celery`.
    let mut names = BTreeSet::from([NAMESPACE.to_owned()]);
    for queue in list(&api.get("/v1/overview/queues").unwrap_or_default(), "queues") {
        if let Some((prefix, _)) = text(&queue, "name").split_once('.') {
            names.insert(format!("{prefix}.{NAMESPACE}"));
        }
    }
    names
}

/// The key up to the end of its family's name, or all of an unknown key.
fn family_of(key: &str) -> &str {
    let end_of = |family: &str| key.rfind(family).map(|at| at + family.len());
    // An application's prefix may look like a family, so the last one counts.
    let end = end_of(RESULTS).or_else(|| OTHER_FAMILIES.into_iter().filter_map(end_of).max());
    end.and_then(|end| key.get(..end)).unwrap_or(key)
}

/// The fields of `meta` stay JSON text. It is empty for a large result, and with another serializer.
fn describe(namespace: &str, row: Value) -> Option<Value> {
    let record: Value = serde_json::from_str(&text(&row, "value")).ok()?;
    let payload = text(&record, "text");
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(&payload).unwrap_or_default();
    let meta = Value::from_pairs(
        fields
            .into_iter()
            .map(|(name, raw)| (name, Value::from(raw.get()))),
    );
    Some(context! { namespace, row, record, meta })
}

fn text(object: &Value, field: &str) -> String {
    let value = object.get_attr(field).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}
