//! Carries out what [`super::turns`] decides: its notices to other nodes, and its timer.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::QueueId;
use tokio::time::{sleep, timeout, timeout_at};

use super::Waiters;
use super::board::Place;
use super::feed::BATCH_PAUSE;
use super::protocol::{Notice, SEND_TIMEOUT};
use crate::routing::{AtNode, Connection};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl AtNode for Notice {
    const CONNECTION: Connection = Connection::Control;
    type Host = Waiters;
    type Answer = Vec<u8>;

    async fn run(self, waiters: &Waiters, from: u16) -> Result<Vec<u8>, String> {
        waiters.feed.links.lock().add_reports(from, self.reports);
        let publish = |(place, count): (Place, usize)| {
            let polls = waiters.board.publish_messages(place, count);
            waiters.demand(place.0, polls).polls
        };
        Ok(self.counts.into_iter().map(publish).collect())
    }
}

impl Waiters {
    /// Sends one notice at a time, so that they arrive in order. Runs until aborted.
    pub(super) async fn send_notices(&self, node: u16) {
        let turns = &self.feed.turns;
        let signals = turns.lock().signals(node);
        loop {
            let Some(notice) = turns.lock().next_notice(node) else {
                signals.filled.notified().await;
                continue;
            };
            if let Ok(polls) = self.router.ask_node(node, SEND_TIMEOUT, &notice).await {
                turns.lock().notice_answered(node, &notice, &polls);
                drop(timeout(BATCH_PAUSE, signals.urgent.notified()).await);
            } else {
                turns.lock().notice_failed(node, notice);
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Runs until aborted.
    pub(super) async fn expire_turns(self: Arc<Self>) {
        let rearm = Arc::clone(&self.feed.turns.lock().rearm);
        loop {
            let (ended_holds, next) = self.feed.turns.lock().expire();
            ended_holds
                .into_iter()
                .for_each(|place| self.board.recheck(place));
            match next {
                Some(at) => drop(timeout_at(at, rearm.notified()).await),
                None => rearm.notified().await,
            }
        }
    }

    /// Gives other nodes the messages that were left for a poll which has now ended.
    pub(crate) fn pass_turn(&self, queue: QueueId) {
        let places = self.feed.turns.lock().counting_on_local(queue);
        for place in places {
            let polls = self.board.lock().polls_for(place);
            self.feed.turns.lock().cover(place, polls);
        }
    }

    /// Tells every watching node of the queue's messages in the partitions that this node leads.
    pub(crate) fn wake_all_nodes(&self, queue: QueueId) {
        self.feed.turns.lock().open_all(queue);
    }
}
