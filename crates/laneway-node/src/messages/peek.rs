//! Listing messages in sent order without receiving them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::messages::{Age, Position};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::header::Header;
use super::peek_scan::{Scan, ScanStuck, SortKey};
use super::validate::{self, BATCH_BYTES_MAX};
use super::{
    BATCH_MESSAGES_MAX, Error, ErrorCode, Message, MessageState, Messages, Page, PageRequest, PeekedMessage,
    Queue, QueueRef, Receipt, WallTime,
};
use crate::api::RequestError;
use crate::routing::AtLeader;

const PEEKS_PER_SECOND_MAX: u32 = 10;

/// Which messages to list.
#[derive(Clone, Copy, Debug)]
pub enum PeekFilter {
    State(Option<MessageState>),
    /// Those that have failed or timed out, in the order of their first receives.
    Stuck,
}

impl Messages {
    /// Lists messages, oldest first. Large messages make a page shorter than its limit.
    ///
    /// The cursor is a place in the sort order, so it stays valid when messages come and go.
    pub async fn peek(
        &self,
        queue: &QueueRef,
        state: Option<MessageState>,
        page: &PageRequest,
    ) -> Result<Page<PeekedMessage>, Error> {
        let Page { items, next_cursor } =
            self.show_page(self.peek_stored(queue, PeekFilter::State(state), page).await?.1);
        Ok(Page {
            items: items.into_iter().map(|(_, message)| message).collect(),
            next_cursor,
        })
    }

    /// Makes a stored message fit for a listing, and returns its header.
    pub(super) fn show(&self, message: &mut Message) -> Header {
        self.keyring.show_body(&mut message.body);
        Header::take(&mut message.attributes)
    }

    fn show_page(&self, mut page: Page<(Receipt, PeekedMessage)>) -> Page<(Receipt, PeekedMessage)> {
        for (_, peeked) in &mut page.items {
            self.show(&mut peeked.message);
        }
        page
    }

    pub(super) async fn peek_stored(
        &self,
        queue: &QueueRef,
        filter: PeekFilter,
        page: &PageRequest,
    ) -> Result<(Arc<Queue>, Page<(Receipt, PeekedMessage)>), Error> {
        let after = page_start(page)?;
        let (queue, router) = (self.queue(queue).await?, &self.router);
        let home = router.partition_of_slot(queue.home_slot());
        let admit = router.at_group_with(self, router.leader_deadline(), home, AdmitPeek(queue.queue_id()));
        let admitted = router.unless_down(home, Box::pin(admit)).await?;
        // While the home partition is down, each node applies the limit by itself.
        if !admitted.unwrap_or_else(|| self.peeks.admit(queue.queue_id(), Instant::now())) {
            let text = format!("a queue can be peeked {PEEKS_PER_SECOND_MAX} times per second");
            return Err(Error::new(ErrorCode::RateLimited, text));
        }
        let page = self.scan(&queue, filter, after, page.limit as usize).await?;
        Ok((queue, page))
    }

    /// Like [`Self::peek`], with each message's latest receipt and no rate limit. For an adapter's own
    /// queues.
    pub async fn inspect(
        &self,
        queue: &Queue,
        state: Option<MessageState>,
        page: &PageRequest,
    ) -> Result<Page<(Receipt, PeekedMessage)>, Error> {
        let page = self.scan(
            queue,
            PeekFilter::State(state),
            page_start(page)?,
            page.limit as usize,
        );
        Ok(self.show_page(page.await?))
    }

    async fn scan(
        &self,
        queue: &Queue,
        filter: PeekFilter,
        after: SortKey,
        limit: usize,
    ) -> Result<Page<(Receipt, PeekedMessage)>, Error> {
        let router = &self.router;
        let bytes_max = (BATCH_BYTES_MAX / router.partition_ids().len()) as u64;
        let scan = |state| Scan {
            queue: queue.queue_id(),
            after,
            state,
            limit,
            bytes_max,
        };
        let parts = match filter {
            PeekFilter::State(state) => Box::pin(router.ask_all(scan(state))).await?,
            PeekFilter::Stuck => Box::pin(router.ask_all(ScanStuck(scan(None)))).await?,
        };
        // Past the earliest place where a partition stopped, the merged order could have holes.
        let mut end = parts.iter().filter_map(|part| part.stopped_at).min();
        let mut messages: Vec<_> = parts.into_iter().flat_map(|part| part.messages).collect();
        messages.retain(|(key, _)| end.is_none_or(|end| *key <= end));
        messages.sort_by_key(|(key, _)| *key);
        if messages.len() > limit {
            messages.truncate(limit);
            end = messages.last().map(|(key, _)| *key);
        }
        Ok(Page {
            items: messages.into_iter().map(|(_, message)| message).collect(),
            next_cursor: end.map(format_cursor),
        })
    }
}

fn page_start(page: &PageRequest) -> Result<SortKey, Error> {
    validate::range("limit", page.limit, 1..=BATCH_MESSAGES_MAX)?;
    let after = page
        .cursor
        .as_deref()
        .map_or_else(|| Some((Age::default(), Position::MIN)), parse_cursor);
    after.ok_or_else(Error::invalid_cursor)
}

fn format_cursor((age, position): SortKey) -> String {
    format!(
        "{:x}.{:x}.{:x}.{:x}",
        age.since.0, age.rank.0, position.lane.0, position.offset.0
    )
}

fn parse_cursor(text: &str) -> Option<SortKey> {
    let mut words = text.splitn(4, '.');
    let mut word = || u64::from_str_radix(words.next()?, 16).ok();
    let age = Age {
        since: WallTime(word()?),
        rank: Offset(word()?),
    };
    Some((
        age,
        Position {
            lane: LaneId(word()?),
            offset: Offset(word()?),
        },
    ))
}

/// Counts a peek at the leader of the queue's home partition, which makes the limit cluster-wide.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AdmitPeek(QueueId);

impl AtLeader<Messages> for AdmitPeek {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, messages: &Messages, _: PartitionId) -> Result<bool, RequestError> {
        Ok(messages.peeks.admit(self.0, Instant::now()))
    }
}

/// The peeks of the last second.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    peeks: VecDeque<(Instant, QueueId)>,
    counts: BTreeMap<QueueId, u32>,
}

impl RateLimiter {
    fn admit(&self, queue: QueueId, now: Instant) -> bool {
        let Window { peeks, counts } = &mut *self.0.lock();
        let expired = peeks.partition_point(|(at, _)| *at + Duration::from_secs(1) <= now);
        for (_, queue) in peeks.drain(..expired) {
            if let Some(count @ 2..) = counts.remove(&queue) {
                counts.insert(queue, count - 1);
            }
        }
        let count = counts.entry(queue).or_default();
        let admitted = *count < PEEKS_PER_SECOND_MAX;
        if admitted {
            *count += 1;
            peeks.push_back((now, queue));
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_a_sliding_second_per_queue() {
        let (limiter, start) = (RateLimiter::default(), Instant::now());
        let admit = |queue, ms| limiter.admit(QueueId(queue), start + Duration::from_millis(ms));
        assert!((0..10).all(|n| admit(1, n * 100)));
        assert_eq!(
            [admit(1, 999), admit(2, 999), admit(1, 1000), admit(1, 1001)],
            [false, true, true, false]
        );
    }

    #[test]
    fn cursor_round_trips_and_rejects_other_text() {
        let key = (
            Age {
                since: WallTime(77),
                rank: Offset(3),
            },
            Position::end_of(LaneId(9)),
        );
        assert_eq!(parse_cursor(&format_cursor(key)), Some(key));
        for text in ["", "1.2.3", "1.2.3.4.5", "1.2.3.é", "1.2.3.10000000000000000"] {
            assert_eq!(parse_cursor(text), None, "{text}");
        }
    }
}
