//! Sends the rows of one queue in order, with one request in flight.

use laneway_client::wire::queues::BATCH_MAX;
use laneway_client::{Cluster, LanewayError};
use tokio::time::Instant;

use crate::row::{Item, QueueName, Row};

/// A request ends with the item that reaches this size.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Each trace context of a lane queue takes a request of its own. With more rows than this, catching up
/// matters more.
const TRACED_ROWS_MAX: usize = 100;

const ERROR_CHARS_MAX: usize = 1_000;

/// What became of a queue's rows. Those in neither list stay in the table for a later round.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) stored: Vec<i64>,
    pub(crate) rejected: Vec<(i64, String)>,
    /// Why the rest was not sent.
    pub(crate) failure: Option<LanewayError>,
}

impl Outcome {
    fn reject(&mut self, id: i64, error: &str) {
        // The text can quote the row, and is shown in logs and terminals.
        let printable = error.chars().filter(|c| !c.is_control());
        self.rejected
            .push((id, printable.take(ERROR_CHARS_MAX).collect()));
    }
}

/// Starts no request after `deadline`, and none after a failure that is not a row's own. So the next round
/// begins with the rows whose outcome is unknown, and their dedup ids keep them from being stored twice.
///
/// A queue that `was_held` starts with one row and then doubles, because a quota may never admit a whole
/// batch.
pub(crate) async fn send(
    cluster: &Cluster,
    name: &QueueName,
    rows: Vec<Row>,
    was_held: bool,
    deadline: Instant,
) -> Outcome {
    let (queue, items_max) = if name.is_lane() {
        (cluster.lane_queue(&name.name), rows.len())
    } else {
        (cluster.message_queue(&name.name), BATCH_MAX)
    };
    let (mut outcome, mut items) = (Outcome::default(), Vec::new());
    let keeps_traces = rows.len() <= TRACED_ROWS_MAX;
    for row in rows {
        let id = row.id;
        match row.encode(name) {
            Ok(item) if keeps_traces => items.push(item),
            Ok(item) => items.push(Item {
                traceparent: None,
                ..item
            }),
            Err(error) => outcome.reject(id, &error),
        }
    }
    let (mut rest, mut limit) = (&items[..], if was_held { 1 } else { items_max });
    while !rest.is_empty() && outcome.failure.is_none() && Instant::now() < deadline {
        let (request, later) = rest.split_at(request_length(rest, limit));
        let json: Vec<_> = request.iter().map(|item| &*item.json).collect();
        match queue.send_encoded(&json, request[0].traceparent.as_deref()).await {
            Ok(results) => {
                // The broker stores the valid messages of a lane or FIFO group together or not at all.
                for (item, result) in request.iter().zip(results) {
                    match result {
                        Ok(()) => outcome.stored.push(item.id),
                        Err(error) if is_invalid(&error) => outcome.reject(item.id, &error.to_string()),
                        Err(error) => outcome.failure = Some(error),
                    }
                }
                (rest, limit) = (later, items_max.min(limit * 2));
            }
            Err(error) if !is_invalid(&error) => outcome.failure = Some(error),
            // Nothing was stored. Halve the request until the invalid row is alone.
            Err(_) if request.len() > 1 => limit = request.len() / 2,
            Err(error) => {
                outcome.reject(request[0].id, &error.to_string());
                rest = later;
            }
        }
    }
    outcome
}

fn request_length(items: &[Item], limit: usize) -> usize {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        let has_room = bytes < REQUEST_BYTES_MAX;
        bytes += item.json.get().len();
        has_room && item.traceparent == items[0].traceparent
    };
    items.iter().take(limit).take_while(fits).count()
}

/// Whether the content was rejected. It goes by the broker's codes, so that a proxy's 400 does not fail every
/// row.
fn is_invalid(error: &LanewayError) -> bool {
    error.status() == Some(413)
        || matches!(
            error.code(),
            "bad_body" | "bad_request" | "invalid_request" | "message_too_large"
        )
}
