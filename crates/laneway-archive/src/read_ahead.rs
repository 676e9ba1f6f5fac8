//! Reads consecutive points, and downloads the data of the next ones meanwhile.

use std::collections::VecDeque;

use crate::chain::Chain;
use crate::entries::EntryReader;
use crate::error::Error;
use crate::plan::{Points, Position};
use crate::record::Point;

const POINTS_AHEAD_MAX: usize = 32;

/// The points up to some record. Dropping it cancels the downloads.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    chain: Chain,
    points: Points,
    last: u64,
    queue: VecDeque<OpenPoint>,
    /// What follows the queue, once that is known. An error waits here until the good points before it are
    /// consumed.
    end: Option<Result<(), Error>>,
}

/// A point whose download may have begun.
#[derive(Debug)]
pub(crate) struct OpenPoint {
    /// The position after it.
    pub(crate) position: Position,
    pub(crate) point: Point,
    pub(crate) entries: EntryReader,
}

impl ReadAhead {
    pub(crate) fn new(chain: &Chain, start: Position, last: u64) -> Self {
        Self {
            chain: chain.clone(),
            points: chain.points(start),
            last,
            queue: VecDeque::new(),
            end: None,
        }
    }

    /// Drop the previous point first, or its data exceeds the limit.
    pub(crate) async fn next(&mut self) -> Result<Option<OpenPoint>, Error> {
        while self.start_downloads() && self.end.is_none() {
            match self.points.next(self.last).await {
                Ok(Some((position, point))) => self.queue.push_back(OpenPoint {
                    position,
                    entries: self.chain.entries(&point),
                    point,
                }),
                end => self.end = Some(end.map(drop)),
            }
        }
        match (self.queue.pop_front(), &self.end) {
            (None, Some(Err(error))) => Err(error.clone()),
            (open, _) => Ok(open),
        }
    }

    /// Shares the memory among the queued points, in their order. Returns whether another one may be queued.
    fn start_downloads(&mut self) -> bool {
        let mut room = self.chain.objects.read_ahead_bytes();
        for open in &mut self.queue {
            open.entries.read_ahead(room);
            room = room.saturating_sub(open.point.data.bytes);
        }
        self.queue.is_empty() || (room > 0 && self.queue.len() < POINTS_AHEAD_MAX)
    }
}
