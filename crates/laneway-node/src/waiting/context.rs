//! What a client says about itself in a receive or pop.

use std::sync::Arc;

use super::lost::ReceiveIds;
use super::workers::Worker;

/// Accompanies a receive or pop, whose released request types cannot gain fields.
#[derive(Debug, Default)]
pub struct ReceiveContext {
    pub worker: Option<Arc<Worker>>,
    pub ids: ReceiveIds,
    /// The worker runs a job's last attempt only after it has confirmed the start.
    pub confirms_start: bool,
}

impl ReceiveContext {
    /// The context of a client that says nothing.
    pub fn empty() -> &'static Self {
        static EMPTY: ReceiveContext = ReceiveContext {
            worker: None,
            ids: ReceiveIds::none(),
            confirms_start: false,
        };
        &EMPTY
    }
}
