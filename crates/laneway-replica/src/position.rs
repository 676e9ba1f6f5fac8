//! Collects the log positions that a request's response is based on. The simulation compares each response
//! with the log at those positions, to check that it rests on committed state.

use std::cell::RefCell;

use laneway_core::journal::Position;
use serde::{Deserialize, Serialize};

tokio::task_local! {
    /// The positions of the request in this task, if it runs within [`with_positions`].
    static POSITIONS: RefCell<Vec<Position>>;
}

/// Runs a request of a `Node`, and returns the log positions that its response or rejection is based on.
///
/// For a write that is its entry, also if it is a retry that got a kept answer. For a read it is the last
/// applied entry. A timeout has none. The positions are sorted and distinct. Tasks that `request` spawns are
/// not covered. It is as cancel safe as `request`.
pub async fn with_positions<F: Future>(request: F) -> (F::Output, Vec<Position>) {
    POSITIONS
        .scope(RefCell::default(), async {
            let answer = request.await;
            let mut noted = POSITIONS.with(RefCell::take);
            noted.sort_unstable();
            noted.dedup();
            (answer, noted)
        })
        .await
}

/// Records that the current task's response is based on this entry.
pub fn note(position: Position) {
    // This fails outside `with_positions`, where nobody collects them.
    let _ = POSITIONS.try_with(|noted| noted.borrow_mut().push(position));
}

/// A reply, and the log position that it is based on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct At<T> {
    pub position: Position,
    pub answer: T,
}

impl<T> At<T> {
    /// Records the position with [`note`], and returns the reply.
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
    async fn positions_are_collected_only_within_their_scope() {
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
