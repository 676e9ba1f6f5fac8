//! One message as lines of a name and a value.

use std::fmt::Write as _;

use laneway_client::wire::failures::Failure;

use super::table::masked;

pub(super) fn add_facts(text: &mut String, facts: &[(&str, Option<&String>)]) {
    for (name, value) in facts {
        if let Some(value) = value {
            let _ = writeln!(text, "{name:13}{}", masked(value));
        }
    }
}

pub(super) fn add_failures(text: &mut String, failures: &[Failure]) {
    for failure in failures {
        let line = format!("{}, attempt {}: {}", failure.at, failure.attempt, failure.error);
        add_facts(
            text,
            &[
                ("failure", Some(&line)),
                ("  class", failure.error_class.as_ref()),
            ],
        );
        for line in failure.stack.iter().flat_map(|stack| stack.lines()) {
            add_facts(text, &[("", Some(&line.to_owned()))]);
        }
    }
}
