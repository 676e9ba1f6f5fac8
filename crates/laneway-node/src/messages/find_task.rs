//! Finds the message of a Celery task by the task's id, which the transport puts in an attribute. An index
//! would cost memory for every waiting task, so each partition reads a limited number of messages instead.

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{Age, Position};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::lookup::Search;
use super::peek_scan::Scan;
use super::{Message, MessageId, Messages};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// A queue whose first messages include no task is not searched further.
const FIRST_PAGE_MESSAGES: usize = 10;
const PAGE_MESSAGES: usize = 500;

/// The size of one page of every partition together.
const PAGES_BYTES_MAX: u64 = 16 << 20;

/// The further pages that one partition reads.
const PAGES_MAX: usize = 32;

impl Messages {
    pub(crate) async fn find_task(
        &self,
        queues: Vec<QueueId>,
        id: String,
    ) -> Result<Search<MessageId>, RequestError> {
        let page_bytes = PAGES_BYTES_MAX / u64::from(self.router.slots().count());
        let parts = self
            .router
            .ask_all(FindTask {
                queues,
                id,
                page_bytes,
            })
            .await?;
        Ok(parts.into_iter().fold(Search::Absent, Search::or))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindTask {
    queues: Vec<QueueId>,
    id: String,
    page_bytes: u64,
}

impl AtLeader for FindTask {
    const WRITES: bool = false;
    type Answer = Search<MessageId>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self {
            mut queues,
            id,
            page_bytes,
        } = self;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let filled = leader.query(move |tables, _| {
            queues.retain(|queue| tables.counts(*queue).total() > 0);
            // One large backlog must not hide the tasks of the other queues.
            queues.sort_by_cached_key(|queue| tables.counts(*queue).total());
            queues
        });
        let mut pages_left = PAGES_MAX;
        for queue in filled.await? {
            let mut scan = Scan {
                queue,
                after: (Age::default(), Position::MIN),
                state: None,
                limit: FIRST_PAGE_MESSAGES,
                bytes_max: page_bytes,
            };
            let mut has_tasks = false;
            loop {
                let page = Box::pin(scan.run(replicas, group)).await?;
                for (_, (_, peeked)) in &page.messages {
                    let Some(task) = task_id(&peeked.message) else {
                        continue;
                    };
                    if task.eq_ignore_ascii_case(id.as_bytes()) {
                        return Ok(Search::Found(peeked.message.id));
                    }
                    has_tasks = true;
                }
                let Some(last) = page.stopped_at.filter(|_| has_tasks) else {
                    break;
                };
                if pages_left == 0 {
                    return Ok(Search::Incomplete(queue));
                }
                pages_left -= 1;
                scan.after = last;
                scan.limit = PAGE_MESSAGES;
            }
        }
        Ok(Search::Absent)
    }
}

fn task_id(message: &Message) -> Option<&[u8]> {
    let find = |name: &str| message.attributes.iter().find(|attribute| attribute.name == name);
    find("task")?;
    Some(&find("id")?.value)
}
