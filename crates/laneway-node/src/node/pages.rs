//! Listings of lane queues that are read in parts, so that a page is full however large its messages are.

use futures_util::future::BoxFuture;

use super::Node;
use crate::api::{DeadLetterFilter, DeadLetterInfo, MessageFilter, MessageInfo, RequestError, TraceFilter};
use crate::dead_letters::listing::DeadLetterScope;
use crate::lanes::reports::page::Page;
use crate::state::traces::TraceReader;

impl Node {
    /// The whole page of [`Self::dead_letters`].
    pub fn dead_letter_page(
        &self,
        filter: DeadLetterFilter,
        scope: DeadLetterScope,
    ) -> BoxFuture<'_, Result<Page<DeadLetterInfo>, RequestError>> {
        Box::pin(self.inner.lanes.dead_letter_page(filter, scope))
    }

    /// The whole page of [`Self::messages`].
    pub fn message_page(
        &self,
        filter: MessageFilter,
    ) -> BoxFuture<'_, Result<Page<MessageInfo>, RequestError>> {
        Box::pin(self.inner.lanes.message_page(filter))
    }

    /// The whole page of [`Self::traces`].
    pub fn trace_reader(
        &self,
        filter: TraceFilter,
        skip: usize,
        limit: usize,
    ) -> BoxFuture<'_, Result<TraceReader, RequestError>> {
        Box::pin(self.inner.state.trace_reader(filter, skip, limit))
    }
}
