//! Runs tables of calls, one per line: `[until] Action queue {input} [=> expected]`. An indented line
//! continues the last.
//!
//! * The queue is `-` for none. `until` repeats the call until it matches.
//! * `expected` is an error code, or members that the output must have. `null` means absent. Without it any
//!   success matches.
//! * `"$x"` captures a value the first time, and stands for it afterwards. `"!x"` must differ from it; `"$"`
//!   is any value.
//! * `(a|b)` runs the line once for each alternative. `«text*3»` repeats text, with `#` as the counter.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::Sqs;

type Captures = BTreeMap<String, Value>;

impl Sqs<'_> {
    pub(super) async fn run(&self, table: &str) {
        // Shown if the test fails.
        eprintln!("JSON: {}", self.is_json);
        run(table, async |action, queue, input| {
            self.call_on(action, queue, input).await
        })
        .await;
    }

    pub(crate) async fn call_on(&self, action: &str, queue: Option<&str>, mut input: Value) -> Value {
        if let Some(queue) = queue {
            let by_name = matches!(action, "CreateQueue" | "GetQueueUrl");
            input[if by_name { "QueueName" } else { "QueueUrl" }] = queue.into();
        }
        self.call(action, &input).await
    }
}

/// `call` gets each line's action, queue and input.
pub(crate) async fn run(table: &str, call: impl AsyncFn(&str, Option<&str>, Value) -> Value) {
    let mut captures = Captures::new();
    for line in table
        .replace("\n  ", " ")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        for line in alternatives(line) {
            run_line(&line, &mut captures, &call).await;
        }
    }
}

async fn run_line(
    line: &str,
    captures: &mut Captures,
    call: &impl AsyncFn(&str, Option<&str>, Value) -> Value,
) {
    let mut text = line.trim_start_matches("until ").to_owned();
    for (name, value) in &*captures {
        text = text.replace(&format!("\"${name}\""), &value.to_string());
    }
    let (request, expected) = text.split_once(" => ").unwrap_or((&text, "{}"));
    let [action, queue, input] = request.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        panic!("{line}")
    };
    let input: Value = serde_json::from_str(&repeat(input)).expect(line);
    let queue = (queue != "-").then(|| repeat(queue));
    let expected = serde_json::from_str(&repeat(expected)).unwrap_or_else(|_| json!(expected));
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        let output = call(action, queue.as_deref(), input.clone()).await;
        if matches(&expected, &output, captures) {
            return;
        }
        assert!(
            line.starts_with("until ") && Instant::now() < deadline,
            "{line}\ngave {output}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn alternatives(line: &str) -> Vec<String> {
    let Some((before, rest)) = line.split_once('(') else {
        return vec![line.to_owned()];
    };
    let (choices, after) = rest.split_once(')').unwrap();
    choices
        .split('|')
        .flat_map(|choice| alternatives(&format!("{before}{choice}{after}")))
        .collect()
}

fn repeat(text: &str) -> String {
    let Some((before, rest)) = text.split_once('«') else {
        return text.to_owned();
    };
    let (inner, after) = rest.split_once('»').unwrap();
    let (unit, count) = inner.rsplit_once('*').unwrap();
    let count: usize = count.parse().unwrap();
    let repeated = if unit.contains('#') {
        (0..count)
            .map(|number| unit.replace('#', &number.to_string()))
            .collect()
    } else {
        unit.repeat(count)
    };
    [before, repeated.trim_end_matches(','), &repeat(after)].concat()
}

fn matches(expected: &Value, actual: &Value, captures: &mut Captures) -> bool {
    match (expected, actual) {
        (Value::Object(members), Value::Object(_)) => members
            .iter()
            .all(|(name, value)| matches(value, &actual[name], captures)),
        // Policies are JSON within a string.
        (Value::Object(_), Value::String(text)) => {
            serde_json::from_str(text).is_ok_and(|inner| matches(expected, &inner, captures))
        }
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len()
                && expected
                    .iter()
                    .zip(actual)
                    .all(|(expected, actual)| matches(expected, actual, captures))
        }
        (Value::String(pattern), Value::String(text)) => match pattern.split_at_checked(1) {
            Some(("$", "")) => !text.is_empty(),
            Some(("$", name)) => captures.entry(name.to_owned()).or_insert_with(|| actual.clone()) == actual,
            Some(("!", name)) => captures[name] != *actual,
            _ => pattern == text,
        },
        _ => expected == actual,
    }
}
