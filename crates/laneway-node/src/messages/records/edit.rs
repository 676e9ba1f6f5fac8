//! Giving a dead job's record the arguments of an edited replay.

use bytes::Bytes;
use laneway_core::messages::Transfer;
use laneway_core::messages::controls::MovedKey;
use laneway_core::messages::jobs::EditedReplay;
use laneway_storage::codec;
use serde_json::Value;

use super::log;
use super::request::ARGUMENT_BYTES_MAX;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::bounded_json;
use crate::encryption::Keyring;
use crate::messages::leader::Leader;
use crate::messages::payloads::write_block;
use crate::messages::{Queue, Stored, is_sealed_body};

impl Stored {
    /// False if it is a job that has these arguments already, and so keeps its memos. A typing error must not
    /// cost a job its memos either, so only JSON replaces JSON.
    pub(crate) fn is_changed_by(&self, keyring: &Keyring, payload: &[u8]) -> Result<bool, RequestError> {
        let mut body = self.body.clone();
        if !self.is_job() || keyring.open_body(&mut body).is_err() {
            return Ok(true);
        }
        let Ok(old) = bounded_json::parse::<Value>(&body) else {
            return Ok(body != payload);
        };
        let new: Value = bounded_json::parse(payload).map_err(|error| {
            let message = format!("the job's arguments are JSON, and the payload is not: {error}");
            RequestError::of(ErrorClass::Invalid, ErrorCode::BadRequest, message)
        })?;
        // Long numbers that differ can parse as equal, so their digits are compared too.
        let is_text = |byte: &&u8| !byte.is_ascii_whitespace();
        Ok(old != new || body.iter().filter(is_text).ne(payload.iter().filter(is_text)))
    }
}

impl Leader<'_> {
    /// `None` if the dead letter has no job's record. `body` is the new one, before its encryption.
    pub(crate) async fn edited_replay(
        &self,
        keyring: &Keyring,
        (source, body): (&Queue, &Bytes),
        (transfer, key): (Transfer, Option<MovedKey>),
        blob: &mut Vec<u8>,
    ) -> Result<Option<EditedReplay>, RequestError> {
        let position = transfer.receipt.position;
        let job = self.query(move |tables, now| tables.job_view(tables.job_id(position)?, now.wall));
        let jobs = Vec::from_iter(job.await?);
        let Some(job) = self.with_values(jobs, u64::MAX, true).await?.pop() else {
            return Ok(None);
        };
        let mut old = job.arguments.unwrap_or_default();
        let encrypts = source.is_encrypted() || is_sealed_body(&old);
        // Without its key the log is unreadable anyway, which must not prevent the replay.
        let decoded = keyring.open_body(&mut old).ok().and_then(|_| log::decode(&old));
        let (_, job_log) = decoded.unwrap_or_default();
        let start = body.slice(..body.len().min(ARGUMENT_BYTES_MAX));
        let frame = log::encode(&start, &job_log);
        let frame = keyring
            .seal_body(&source.name, &frame, encrypts)?
            .unwrap_or(frame);
        Ok(Some(EditedReplay {
            transfer,
            key,
            arguments: write_block(blob, |blob| codec::push_frame(blob, "", None, None, &frame)),
            is_truncated: start.len() < body.len(),
        }))
    }
}
