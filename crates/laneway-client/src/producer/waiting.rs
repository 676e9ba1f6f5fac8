//! A job's first attempt at the route that also waits for its end.
//!
//! The broker makes the same message of it there, so every later attempt is that of an ordinary send.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use laneway_wire::workflows::{Job, SendJobRequest, SendJobResponse};

use super::batch::Batch;
use super::{NewMessage, Producer, Sent, closed};
use crate::handle::whole_seconds;
use crate::{Client, LanewayError, Queue};

/// Until a send's response, the job's id is unknown. So a longer wait is left to polls.
pub(crate) const SEND_WAIT: Duration = Duration::from_secs(1);

/// Each has a request to itself. Further ones share requests, like any send.
pub(super) const WAITING_SENDS_MAX: usize = 8;

const ARGUMENTS_BYTES_MAX: usize = 64 << 10;

impl Producer {
    /// Sends without the middleware. It also returns the job's record, if the send could wait and read that.
    pub(crate) async fn send_waiting(
        &self,
        message: NewMessage,
    ) -> Result<(Sent, Option<Job>), LanewayError> {
        let place = Arc::clone(&self.waiting_sends).try_acquire_owned();
        let Some((request, place)) = waiting_request(&message).zip(place.ok()) else {
            return Ok((self.buffer(message).await?.await?, None));
        };
        let (item, pending) = self.admit(message).await?;
        let (queue, mut batch) = (Queue::clone(&self.queue), Batch::new(&self.queue, ""));
        batch.add(item);
        // Like any buffered send, it goes on if its caller drops it.
        let delivery = tokio::spawn(async move {
            let _place = place;
            Box::pin(deliver(&queue, batch, &request)).await
        });
        Ok((pending.await?, delivery.await.map_err(|_| closed())?))
    }
}

fn waiting_request(message: &NewMessage) -> Option<SendJobRequest> {
    let body = message.body();
    // The wait would hold up the later sends of a group or key.
    if message.order_key().is_some() || body.len() > ARGUMENTS_BYTES_MAX || !is_stored_as_given(body) {
        return None;
    }
    let mut request = message.to_job_request()?;
    request.wait_time = Some(whole_seconds(SEND_WAIT));
    Some(request)
}

/// The route drops whitespace and turns null into `{}`, so the broker would not recognize an ordinary retry.
fn is_stored_as_given(json: &str) -> bool {
    let (mut in_string, mut is_escaped) = (false, false);
    json != "null"
        && json.bytes().all(|byte| {
            in_string ^= byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            in_string || !byte.is_ascii_whitespace()
        })
}

/// Gives the batch's message its result.
async fn deliver(queue: &Queue, batch: Batch, request: &SendJobRequest) -> Option<Job> {
    let (node, key) = (queue.cluster.choose(None), batch.id.as_str());
    let call = |client: Client| async move {
        let client = client.with_request_id(key);
        queue.at(&client).send_named_job(request).await
    };
    match queue.cluster.attempt(node, call).await {
        Ok(SendJobResponse {
            id, duplicate, job, ..
        }) => {
            let message_id = job.as_ref().map(|job| job.message_id.clone());
            batch.finish([Ok(Sent {
                id: message_id.unwrap_or_else(|| id.clone()),
                offset: 0,
                duplicate,
                job_id: Some(id),
            })]);
            return job;
        }
        Err(error) if error.is_transient() || error.outcome_unknown() => batch.recover(error).await,
        // A rejected job is left to an ordinary attempt, whose errors are those of any send.
        Err(_) => {
            if let Err(failed) = batch.send(node).await {
                failed.0.recover(failed.1).await;
            }
        }
    }
    None
}
