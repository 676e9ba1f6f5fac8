//! The query parameters that select jobs, for listing, counting and acting.

use laneway_core::messages::jobs::{JobFilter, JobId};
use laneway_node::access::Permission;
use laneway_node::jobs::{ArgumentsPart, JobSelection};
use laneway_node::messages::WallTime;
use laneway_node::times::{self, Purpose};

use super::{params, view};
use crate::access::reads::record_job_search;
use crate::error::ApiError;
use crate::job_state::job_state;
use crate::queues::call::Call;
use crate::stamp;

pub(super) const PARAMETERS: &[&str] = &[
    "queue",
    "name",
    "groupId",
    "state",
    "error",
    "arguments",
    "since",
    "until",
];

const ERROR_CHARS_MAX: usize = 256;

pub(super) async fn selection(call: &Call, purpose: Purpose) -> Result<JobSelection, ApiError> {
    let error = call.query.text("error");
    if error.is_some_and(|text| text.chars().count() > ERROR_CHARS_MAX) {
        return Err(ApiError::bad_request(format!(
            "error can have at most {ERROR_CHARS_MAX} characters"
        )));
    }
    let arguments = call.query.text("arguments").map(ArgumentsPart::parse).transpose();
    let arguments = arguments.map_err(|why| ApiError::bad_request(format!("arguments {why}")))?;
    let filter = JobFilter {
        project: call.caller().project().to_owned(),
        queue: params::queue_name(call).await?,
        name: call.query.text("name").map(str::to_owned),
        state: params::state(call, &view::JOB_STATES, job_state)?,
        since: time(call, "since", purpose)?.unwrap_or(WallTime(0)),
        before: time(call, "until", purpose)?.map(|until| (WallTime(until.0.saturating_add(1)), JobId(0))),
        group: None,
    };
    if arguments.is_some() {
        // Even a count tells what the arguments are.
        call.caller().check(Permission::Peek)?;
        record_job_search(&call.gateway, filter.queue.as_deref().unwrap_or_default());
    }
    Ok(JobSelection {
        arguments,
        with_arguments: false,
        filter,
        error: error.map(str::to_lowercase),
        group: call.query.text("groupId").map(str::to_owned),
        caller: call.caller().clone(),
    })
}

fn time(call: &Call, name: &str, purpose: Purpose) -> Result<Option<WallTime>, ApiError> {
    let Some(text) = call.query.text(name) else {
        return Ok(None);
    };
    match times::time_or_age(text, purpose) {
        Ok(given) => Ok(Some(given.resolve(call.messages().now()))),
        Err(why) => Err(ApiError::bad_request(stamp::refusal(name, text, &why))),
    }
}
