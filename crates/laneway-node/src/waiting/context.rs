//! What a client says about itself in a receive or pop.

use std::sync::Arc;

use laneway_core::internal::jobs::Confirms;

use super::lost::ReceiveIds;
use super::workers::Worker;

/// Accompanies a receive or pop, whose released request types cannot gain fields.
#[derive(Debug, Default)]
pub struct ReceiveContext {
    pub worker: Option<Arc<Worker>>,
    pub ids: ReceiveIds,
    pub confirms: Confirms,
    /// The names of the jobs that it declares, as a form.
    pub job_names: Option<Arc<str>>,
}

impl ReceiveContext {
    /// The context of a client that says nothing.
    pub fn empty() -> &'static Self {
        static EMPTY: ReceiveContext = ReceiveContext {
            worker: None,
            ids: ReceiveIds::none(),
            confirms: Confirms::Nothing,
            job_names: None,
        };
        &EMPTY
    }
}
