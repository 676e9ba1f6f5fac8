//! Running long operations on the catalog's leader, in small steps at a set rate: redrives and dead-letter
//! tasks.
//!
//! An operation's progress is in the partitions, so a new leader starts from the beginning, and two at once
//! only go faster.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;
use tokio::time::{Instant, sleep, sleep_until};

use crate::api::ErrorClass;
use crate::background::report_request_error;
use crate::background::until_tick;
use crate::routing::{Route, RouteTable, Router};

/// How often to check for work, and how long to wait after an error.
pub(crate) const POLL: Duration = Duration::from_millis(250);

/// How much lost time an operation makes up for by going faster.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);

/// An operation that waits for longer than an election is logged, and again at the interval.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps one `drive` running for each unfinished operation while this node leads the catalog. Runs until it
/// is aborted.
///
/// `revision` must change whenever an operation starts. A `drive` that returns early is started again.
pub(crate) async fn coordinate<Id: Ord + Copy, F: Future<Output = ()>>(
    replicas: &Replicas,
    revision: impl Fn() -> u64,
    unfinished: impl Fn() -> Vec<Id>,
    drive: impl Fn(Id) -> F,
) {
    let mut version = replicas.catalog.version.subscribe();
    let (mut running, mut drivers, mut seen) = (BTreeSet::new(), FuturesUnordered::new(), None);
    loop {
        let current = replicas.leads(PartitionId::CATALOG).then(&revision);
        if current.is_some() && current != seen {
            for id in unfinished() {
                if running.insert(id) {
                    drivers.push(drive(id).map(move |()| id));
                }
            }
        }
        seen = current;
        tokio::select! {
            biased;
            Some(id) = drivers.next() => {
                running.remove(&id);
                seen = None;
            }
            _ = version.changed() => {}
            () = sleep(until_tick(&*replicas.clock, POLL)) => {}
        }
    }
}

/// One pass over all partitions. They take turns, each with its own cursor.
///
/// Follow each [`Self::next`] with [`Self::advance`] or [`Self::retry`].
pub(crate) struct Pass<'a, Cursor> {
    router: &'a Router,
    /// Names the operation in the log.
    operation: String,
    table: RouteTable,
    /// The partitions that are not finished. The first has the current turn.
    turns: VecDeque<Turn<Cursor>>,
    /// When the rate allows the next step.
    due: Instant,
    warn_at: Option<Instant>,
}

#[derive(Clone)]
struct Turn<Cursor> {
    route: Route,
    cursor: Cursor,
    ready: Instant,
    /// Why the last step failed.
    error: Option<String>,
}

impl<'a, Cursor: Copy> Pass<'a, Cursor> {
    pub(crate) fn new(router: &'a Router, operation: String, cursor: Cursor) -> Self {
        let (table, now) = (router.slots(), Instant::now());
        let turn = |route| Turn {
            route,
            cursor,
            ready: now,
            error: None,
        };
        Self {
            router,
            operation,
            turns: table.routes().map(turn).collect(),
            table,
            due: now,
            warn_at: None,
        }
    }

    /// Waits until a step is due, and says where. `None` once all partitions are finished.
    pub(crate) async fn next(&mut self) -> Option<(Route, Cursor)> {
        self.follow_splits();
        self.turns.make_contiguous().sort_by_key(|turn| turn.ready);
        let turn = self.turns.front()?;
        let next = (turn.route, turn.cursor);
        sleep_until(self.due.max(turn.ready)).await;
        Some(next)
    }

    /// Ends a turn in which `processed` messages were handled. Without a cursor, the partition is finished.
    pub(crate) fn advance(&mut self, cursor: Option<Cursor>, processed: u64, rate: u32) {
        self.due += self.due.elapsed().saturating_sub(CATCH_UP_MAX) + Duration::from_secs(processed) / rate;
        if let Some((turn, cursor)) = self.turns.pop_front().zip(cursor) {
            self.turns.push_back(Turn {
                route: turn.route,
                cursor,
                ready: Instant::now(),
                error: None,
            });
        }
        if self.turns.iter().all(|turn| turn.error.is_none()) {
            self.warn_at = None;
        }
    }

    /// Ends a turn that failed. The partition is tried again later, while the others go on.
    pub(crate) fn retry(&mut self, class: ErrorClass, error: String) {
        report_request_error(class, format_args!("{}: {error}", self.operation));
        let now = Instant::now();
        if let Some(turn) = self.turns.front_mut() {
            (turn.ready, turn.error) = (now + POLL, Some(error));
        }
        if now >= *self.warn_at.get_or_insert(now + WARN_AFTER) {
            self.warn_at = Some(now + WARN_INTERVAL);
            let (operation, waiting_for) = (&self.operation, self.waiting_for().unwrap_or_default());
            tracing::warn!(
                operation,
                ?waiting_for,
                "a redrive or dead-letter task is waiting"
            );
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.turns.is_empty()
    }

    /// The partitions whose last step failed, and the error of the first.
    pub(crate) fn waiting_for(&self) -> Option<String> {
        let failed = self
            .turns
            .iter()
            .filter_map(|turn| Some((turn.route.partition(), turn.error.as_deref()?)));
        describe_wait(failed)
    }

    /// Both halves of a split partition continue from its cursor.
    fn follow_splits(&mut self) {
        let (table, count) = (self.router.slots(), self.table.count());
        if table.count() > count {
            let inherit = |route: Route| {
                let parent = table.predecessor(route.partition(), count);
                let turn = self.turns.iter().find(|turn| turn.route.partition() == parent)?;
                Some(Turn {
                    route,
                    ..turn.clone()
                })
            };
            self.turns = table.routes().filter_map(inherit).collect();
            self.table = table;
        }
    }
}

/// Names the partitions that an operation waits for, with the error of the first.
fn describe_wait<'a>(failed: impl Iterator<Item = (PartitionId, &'a str)>) -> Option<String> {
    let mut failed: Vec<_> = failed.collect();
    failed.sort_unstable();
    let ids: Vec<_> = failed.iter().map(|(id, _)| id.to_string()).collect();
    let plural = if ids.len() > 1 { "s" } else { "" };
    Some(format!(
        "partition{plural} {}: {}",
        ids.join(", "),
        failed.first()?.1
    ))
}
