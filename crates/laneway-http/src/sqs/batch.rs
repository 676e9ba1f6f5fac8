//! What the batch actions share.

use serde_json::{Value, json};

use super::call::Call;
use super::error::{Code, Result};
use super::params::{Params, is_identifier};

pub(super) const ENTRIES_MAX: u32 = 10;

/// The ids of the entries, and their other parameters.
pub(crate) fn entries(params: &mut Params) -> Result<(Vec<String>, Vec<Params>)> {
    let given = params.list("Entries")?;
    if given.is_empty() {
        return Err(Code::EmptyBatchRequest.with("a batch needs at least one entry"));
    }
    if given.len() > ENTRIES_MAX as usize {
        return Err(Code::TooManyEntriesInBatchRequest.with(format!(
            "a batch can have {ENTRIES_MAX} entries, not {}",
            given.len()
        )));
    }
    let (mut ids, mut entries) = (Vec::new(), Vec::new());
    for entry in given {
        let mut entry = Params::of("a batch entry", entry)?;
        let id = entry.take_text("Id")?.unwrap_or_default();
        if !is_identifier(&id) {
            return Err(Code::InvalidBatchEntryId.with("an entry's Id must be 1 to 80 of A-Z a-z 0-9 _ -"));
        }
        if ids.contains(&id) {
            return Err(Code::BatchEntryIdsNotDistinct.with(format!("the Id {id} is given twice")));
        }
        ids.push(id);
        entries.push(entry);
    }
    Ok((ids, entries))
}

pub(crate) fn any_lacks(entries: &[Params], name: &str) -> bool {
    entries.iter().any(|entry| entry.required(name).is_err())
}

pub(crate) fn output(call: &Call, ids: Vec<String>, results: Vec<Result<Value>>) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(mut output) => {
                output["Id"] = id.into();
                successful.push(output);
            }
            Err(error) => {
                call.gateway.failures.note(call.service.name(), &error.failure());
                failed.push(json!({
                    "Id": id,
                    "SenderFault": error.code.status().is_client_error(),
                    "Code": call.service.spell(error.code),
                    "Message": error.message,
                }));
            }
        }
    }
    Value::from_iter([("Successful", successful), ("Failed", failed)])
}
