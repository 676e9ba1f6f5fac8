//! One connection to a job's events, and the keys of its memos.

use laneway_wire::workflows::{JobEvent, JobEventKind, JobMemoPage};
use reqwest::{Response, StatusCode};
use serde::Deserialize;

use super::{JOBS, path};
use crate::path::push_given;
use crate::{Client, ClientError};

/// No event of a broker is this long.
const LINE_BYTES_MAX: usize = 8 << 20;

/// A job's events as one node sends them. See [`Client::job_events`].
#[derive(Debug)]
pub struct JobEventStream {
    client: Client,
    response: Response,
    text: Vec<u8>,
    /// Where the first line begins that has not been returned.
    start: usize,
}

impl Client {
    /// Opens a job's events from its beginning, or after the event with this id. `None` if that is its end.
    pub async fn job_events(
        &self,
        id: &str,
        after: Option<&str>,
    ) -> Result<Option<JobEventStream>, ClientError> {
        let mut path = path(JOBS, &[id, "events"]);
        push_given(&mut path, [("after", after)]);
        let response = self.get_stream(&path).await?;
        Ok(
            (response.status() != StatusCode::NO_CONTENT).then(|| JobEventStream {
                client: self.clone(),
                response,
                text: Vec::new(),
                start: 0,
            }),
        )
    }

    /// Lists a page of a job's memos, without their values.
    pub async fn job_memos(&self, id: &str, cursor: Option<&str>) -> Result<JobMemoPage, ClientError> {
        let mut path = path(JOBS, &[id, "memos"]);
        push_given(&mut path, [("cursor", cursor)]);
        self.get(&path).await
    }

    /// Deletes the memos of a job that has ended, so that a replay makes their calls again.
    pub async fn forget_memos(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&path(JOBS, &[id, "memos"])).await
    }
}

impl JobEventStream {
    /// `None` once the node has closed the stream. Unless the last event was the job's end, open it again
    /// after that event. A cancelled call loses no event, but the client's wait for answers keeps running.
    pub async fn next(&mut self) -> Result<Option<JobEvent>, ClientError> {
        loop {
            while let Some(length) = self.text[self.start..].iter().position(|byte| *byte == b'\n') {
                let line = &self.text[self.start..][..length];
                self.start += length + 1;
                match decode(line) {
                    Ok(None) => {}
                    Ok(event) => return Ok(event),
                    Err(error) => return Err(self.bad_answer(format!("an event is malformed: {error}"))),
                }
            }
            self.text.drain(..std::mem::take(&mut self.start));
            if self.text.len() > LINE_BYTES_MAX {
                return Err(self.bad_answer(format!("an event has more than {LINE_BYTES_MAX} bytes")));
            }
            let chunk = self.response.chunk().await;
            let Some(chunk) = chunk.map_err(|error| self.client.failed(&error))? else {
                return Ok(None);
            };
            self.text.extend_from_slice(&chunk);
        }
    }

    fn bad_answer(&self, reason: String) -> ClientError {
        let status = self.response.status().as_u16();
        ClientError::BadAnswer { status, reason }
    }
}

/// `None` for a line without data, and for an event of a kind that a later release has added.
fn decode(line: &[u8]) -> serde_json::Result<Option<JobEvent>> {
    #[derive(Deserialize)]
    struct Kind {
        kind: String,
    }
    let Some(data) = line.strip_prefix(b"data:") else {
        return Ok(None);
    };
    serde_json::from_slice(data).map(Some).or_else(|error| {
        let Kind { kind } = serde_json::from_slice(data)?;
        kind.parse::<JobEventKind>().map_or(Ok(None), |_| Err(error))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_without_data_and_unknown_kinds_are_skipped() {
        let kind = |line: &str| decode(line.as_bytes()).map(|event| event.map(|it| it.kind)).ok();
        assert_eq!(
            kind(r#"data: {"id":"1","kind":"end"}"#),
            Some(Some(JobEventKind::End))
        );
        assert_eq!(kind(": alive"), Some(None));
        assert_eq!(kind(r#"data: {"id":"1","kind":"later"}"#), Some(None));
        assert_eq!(kind(r#"data: {"id":"1","kind":"end","state":7}"#), None);
        assert_eq!(kind(r#"data: {"id":"#), None);
    }
}
