//! What a client says about itself in a receive or pop.

use std::sync::Arc;

use laneway_core::messages::jobs::Confirms;

use super::lost::ReceiveIds;
use super::workers::Worker;

/// A field of both requests. The gateway reads it from the headers.
#[derive(Debug, Default)]
pub struct ReceiveContext {
    pub worker: Option<Arc<Worker>>,
    pub ids: ReceiveIds,
    pub confirms: Confirms,
    /// The names of the jobs that it declares, as a form.
    pub job_names: Option<Arc<str>>,
}

impl ReceiveContext {
    /// A request without a context has an empty one.
    pub fn of(context: &Option<Arc<Self>>) -> &Self {
        static EMPTY: ReceiveContext = ReceiveContext {
            worker: None,
            ids: ReceiveIds::none(),
            confirms: Confirms::Nothing,
            job_names: None,
        };
        context.as_deref().unwrap_or(&EMPTY)
    }
}
