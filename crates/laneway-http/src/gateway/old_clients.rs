//! The setting `omit_burst_for_old_clients`.
//!
//! The Rust client of release 0.3 rejects a rate that has a `burst`. That of 0.4 reads it, and sends the same
//! requests. No response suits both, so the operator chooses.

use axum::http::{HeaderMap, header};
use laneway_node::internal::Rate;
use laneway_wire::limits::CHECK_KIND_HEADER;
use laneway_wire::queues as wire;

use super::Gateway;

impl Gateway {
    /// The gateway for the handler of a request with these headers.
    pub(crate) fn for_client(mut self, headers: &HeaderMap) -> Self {
        // Later Rust clients name themselves, and the libraries of 0.4 ask for the check of a queue's kind.
        self.omits_burst = self.settings.omit_burst_for_old_clients
            && !headers.contains_key(header::USER_AGENT)
            && !headers.contains_key(CHECK_KIND_HEADER);
        self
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
