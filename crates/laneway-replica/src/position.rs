//! Which entries of the log an answer rests on, for those who ask.

use std::cell::RefCell;

use laneway_core::journal::Position;
use serde::{Deserialize, Serialize};

tokio::task_local! {
    /// Of the request that runs in this task, if it wants to know.
    static NOTED: RefCell<Vec<Position>>;
}

/// Runs a request of a `Node` and tells the log positions that its answer, refusals included, rests on: of a change
/// the entry that holds it (of a repeat that got a kept answer, the entry that holds the repeat), of a read the last entry
/// that was applied when it looked. Nothing for what no entry decided, such as a time-out.
///
/// In order of partition and index, each once. Several when the request touched several partitions or took several entries.
/// The request must run within `request` itself, not in a task that it spawns. Cancel safety: that of `request`.
pub async fn with_positions<F: Future>(request: F) -> (F::Output, Vec<Position>) {
    NOTED
        .scope(RefCell::default(), async {
            let answer = request.await;
            let mut noted = NOTED.with(RefCell::take);
            noted.sort_unstable();
            noted.dedup();
            (answer, noted)
        })
        .await
}

/// The answer being formed in this task rests on this entry.
pub fn note(position: Position) {
    // Without a scope nobody wants to know.
    let _ = NOTED.try_with(|noted| noted.borrow_mut().push(position));
}

/// An answer with the entry that it rests on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct At<T> {
    pub position: Position,
    pub answer: T,
}

impl<T> At<T> {
    /// Notes the position; the answer goes on alone.
    pub fn noted(self) -> T {
        note(self.position);
        self.answer
    }

    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> At<U> {
        At {
            position: self.position,
            answer: change(self.answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::PartitionId;

    use super::*;

    fn position(partition: u16, index: u64) -> Position {
        Position {
            partition: PartitionId(partition),
            term: 1,
            index,
        }
    }

    #[tokio::test]
    async fn positions_are_told_to_who_asks_and_to_nobody_else() {
        note(position(0, 1));
        let request = async {
            note(position(1, 9));
            tokio::task::yield_now().await;
            At {
                position: position(0, 7),
                answer: 'a',
            }
            .noted();
            note(position(1, 9));
            'b'
        };
        let (answer, noted) = with_positions(request).await;
        assert_eq!(answer, 'b');
        assert_eq!(noted, [position(0, 7), position(1, 9)]);
        assert_eq!(with_positions(async {}).await.1, []);
    }
}
