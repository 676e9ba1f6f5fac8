//! Reads a page of traces in parts that each fit the response budget.

use laneway_core::ids::{Offset, Slot};

use super::FindTraces;
use crate::api::{RequestError, TracePage};
use crate::lanes::Lanes;
use crate::lanes::reports::page;

/// How many extra traces a later part asks for, in case new traces have shifted the page since the previous
/// part.
const SPARE_TRACES: usize = 64;

/// A page of traces, newest first.
#[derive(Debug)]
pub struct TraceReader {
    lanes: Lanes,
    /// The whole page; `None` if no trace was ever recorded.
    page: Option<FindTraces>,
    /// The part of the page that is not read yet.
    rest: Option<FindTraces>,
    /// The offset of the page's first trace.
    newest: Option<Offset>,
    /// Traces that are recorded meanwhile shift the page. Those from this offset on were read already, or are
    /// too new.
    end: Offset,
    /// How many traces there were at the first read.
    total: Option<usize>,
}

impl TraceReader {
    pub(super) fn new(lanes: Lanes, page: Option<FindTraces>) -> Self {
        Self {
            lanes,
            rest: page.clone(),
            page,
            newest: None,
            end: Offset(u64::MAX),
            total: None,
        }
    }

    /// Reads the next part, and charges it to the response budget. After an error it can be called again.
    pub async fn read(&mut self) -> Result<TracePage, RequestError> {
        let (Some(whole), Some(rest)) = (&self.page, &mut self.rest) else {
            return Ok(TracePage::default());
        };
        let (grant, bytes_max) = page::reserve(rest.bytes_max).await?;
        let find = FindTraces {
            bytes_max,
            limit: rest.limit.saturating_add(self.total.map_or(0, |_| SPARE_TRACES)),
            ..rest.clone()
        };
        let slot = Slot::of(find.queue, &find.lane);
        let mut part = self.lanes.router.at_slot(slot, find).await?;
        rest.skip += part.traces.len();
        let is_last = part.traces.is_empty() || rest.skip >= part.total;
        part.traces.retain(|trace| trace.offset < self.end);
        part.traces.truncate(rest.limit);
        rest.limit -= part.traces.len();
        let added = part.total.saturating_sub(*self.total.get_or_insert(part.total));
        let done = whole.limit - rest.limit;
        rest.skip = rest.skip.max(whole.skip.saturating_add(done + added));
        if is_last || rest.limit == 0 {
            self.rest = None;
        }
        if let (Some(first), Some(last)) = (part.traces.first(), part.traces.last()) {
            self.newest.get_or_insert(first.offset);
            self.end = last.offset;
        }
        grant.keep(part.traces.iter().map(|trace| trace.payload.len() as u64).sum());
        Ok(part)
    }

    /// Whether every trace has been read.
    pub fn is_complete(&self) -> bool {
        self.rest.is_none()
    }

    /// Starts again with the same traces.
    pub fn rewind(&mut self) {
        self.rest = self.page.clone();
        self.end = self.newest.map_or(Offset(0), |newest| newest.plus(1));
    }
}
