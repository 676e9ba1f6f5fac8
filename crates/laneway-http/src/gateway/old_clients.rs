//! Responses for `ctl` and the Rust clients before release 0.5, which reject unknown fields in settings.
//!
//! Release 0.3 rejects a rate that has a `burst`. Release 0.4 reads it, and sends the same requests. No
//! response suits both, so the operator chooses with `omit_burst_for_old_clients`.
//!
//! Both reject the job options of a schedule's message. They get those packed into a reserved attribute,
//! which they export and write back like any other.

use axum::http::{HeaderMap, header};
use laneway_node::internal::Rate;
use laneway_wire::limits::{CHECK_KIND_HEADER, REQUIRE_COMPLETE_HEADER};
use laneway_wire::queues as wire;
use laneway_wire::schedules::ScheduleMessage;
use serde::{Deserialize, Serialize};

use super::Gateway;
use crate::error::ApiError;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct JobOptions {
    keep: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff: Option<wire::RetryPolicy>,
}

impl Gateway {
    /// The gateway for the handler of a request with these headers.
    pub(crate) fn for_client(mut self, headers: &HeaderMap) -> Self {
        // Later Rust clients name themselves, and the libraries of 0.4 ask for the check of a queue's kind.
        self.omits_burst = self.config.omit_burst_for_old_clients
            && !headers.contains_key(header::USER_AGENT)
            && !headers.contains_key(CHECK_KIND_HEADER);
        // Of our clients, only the Rust one asks for complete listings.
        self.packs_job_options = self.omits_burst
            || !headers.contains_key(header::USER_AGENT) && headers.contains_key(REQUIRE_COMPLETE_HEADER);
        self
    }

    fn job_options_attribute(&self) -> String {
        format!("{}jobOptions", self.node.message_queues().attribute_prefix())
    }

    /// Changes nothing for a client that can read the options.
    pub(crate) fn pack_job_options(&self, message: &mut ScheduleMessage) {
        if let Some(keep) = message.keep.take_if(|_| self.packs_job_options) {
            let options = JobOptions {
                keep,
                max_attempts: message.max_attempts.take(),
                backoff: message.backoff.take(),
            };
            let text = serde_json::to_string(&options).expect("plain data is written to memory");
            message.attributes.insert(self.job_options_attribute(), text);
        }
    }

    /// Reverses [`Self::pack_job_options`]. The response then has the options in the form of the request.
    pub(crate) fn unpack_job_options(&mut self, message: &mut ScheduleMessage) -> Result<(), ApiError> {
        let name = self.job_options_attribute();
        let has_fields =
            message.keep.is_some() || message.max_attempts.is_some() || message.backoff.is_some();
        // Beside the fields, the attribute stays and is rejected as reserved.
        self.packs_job_options = !has_fields && message.attributes.contains_key(&name);
        if self.packs_job_options
            && let Some(text) = message.attributes.remove(&name)
        {
            let options: JobOptions = serde_json::from_str(&text).map_err(|error| {
                ApiError::bad_request(format!("the attribute {name} is invalid: {error}"))
            })?;
            message.keep = Some(options.keep);
            message.max_attempts = options.max_attempts;
            message.backoff = options.backoff;
        }
        Ok(())
    }

    pub(crate) fn omits_burst(&self) -> bool {
        self.omits_burst
    }

    pub(crate) fn rate_to_wire(&self, rate: Rate) -> wire::Rate {
        wire::Rate::new(rate.count, rate.per_seconds).with_burst(rate.burst.filter(|_| !self.omits_burst()))
    }

    /// A client that writes back the rate that it read must not remove the burst that it could not see.
    pub(crate) fn keep_omitted_burst(&self, given: Rate, current: Option<Rate>) -> Rate {
        let is_written_back = |current: &Rate| self.omits_burst() && current.with_burst(None) == given;
        current.filter(is_written_back).unwrap_or(given)
    }
}
