//! The bytes of requests and answers between nodes: `verb u8 ‖ group u16 LE ‖ slot table u16 LE ‖ head bytes
//! u32 LE ‖ head ‖ payload`; an answer starts at the head bytes.
//!
//! What other crates instantiate is never inlined, so that they reuse the instances of this one.

use bytes::{Buf, Bytes};
use laneway_core::ids::PartitionId;
use laneway_storage::codec::{self, DecodeError};

use super::AtLeader;
use super::route::ANY_VERSION;
use crate::api::RequestError;

/// Why a peer's message cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the message is truncated")]
    Short,
    #[error("the verb {0} is unknown: run the same release on all nodes")]
    Verb(u8),
    #[error("the message is malformed: {0}")]
    Decode(#[from] DecodeError),
    #[error("the message's payload does not fit its other fields")]
    Payload,
}

/// A request for a Raft group as such, whichever slots it has.
pub(crate) fn encode_request<R: AtLeader<H>, H>(group: PartitionId, request: R) -> Vec<Bytes> {
    encode_routed(group, ANY_VERSION, request)
}

/// A request whose group was chosen by the slot table of `routed_by` partitions.
#[inline(never)]
pub(crate) fn encode_routed<R: AtLeader<H>, H>(
    group: PartitionId,
    routed_by: u16,
    mut request: R,
) -> Vec<Bytes> {
    let payload = request.take_payload();
    let (group, routed_by) = (group.0.to_le_bytes(), routed_by.to_le_bytes());
    let start = [R::NUMBER, group[0], group[1], routed_by[0], routed_by[1]];
    with_payload(&start, &codec::encode(&request), payload)
}

/// Splits a request into its verb, its group, its slot table's version and the remaining bytes.
pub(crate) fn open_request(mut body: Bytes) -> Result<(u8, PartitionId, u16, Bytes), WireError> {
    let verb = body.try_get_u8().map_err(|_| WireError::Short)?;
    let group = body.try_get_u16_le().map_err(|_| WireError::Short)?;
    let routed_by = body.try_get_u16_le().map_err(|_| WireError::Short)?;
    Ok((verb, PartitionId(group), routed_by, body))
}

pub(crate) fn decode_request<R: AtLeader<H>, H>(mut body: Bytes) -> Result<R, WireError> {
    let mut request: R = codec::decode(&take_head(&mut body)?)?;
    if request.set_payload(body) {
        Ok(request)
    } else {
        Err(WireError::Payload)
    }
}

pub(crate) fn encode_answer<R: AtLeader<H>, H>(mut answer: Result<R::Answer, RequestError>) -> Vec<Bytes> {
    let payload = answer
        .as_mut()
        .map_or_else(|_| Vec::new(), |answer| R::take_answer_payload(answer));
    with_payload(&[], &codec::encode(&answer), payload)
}

#[inline(never)]
pub(crate) fn decode_answer<R: AtLeader<H>, H>(
    mut body: Bytes,
) -> Result<Result<R::Answer, RequestError>, WireError> {
    let mut answer: Result<R::Answer, RequestError> = codec::decode(&take_head(&mut body)?)?;
    let fits = match &mut answer {
        Ok(answer) => R::set_answer_payload(answer, body),
        Err(_) => body.is_empty(),
    };
    if fits { Ok(answer) } else { Err(WireError::Payload) }
}

fn with_payload(start: &[u8], head: &[u8], payload: Vec<Bytes>) -> Vec<Bytes> {
    let head_bytes = u32::try_from(head.len()).expect("a request body is far below 4 GiB");
    let first = [start, &head_bytes.to_le_bytes(), head].concat();
    [Bytes::from(first)].into_iter().chain(payload).collect()
}

/// Removes the head from `body`, which leaves the payload.
fn take_head(body: &mut Bytes) -> Result<Bytes, WireError> {
    let head_bytes = body.try_get_u32_le().map_err(|_| WireError::Short)? as usize;
    if body.len() < head_bytes {
        return Err(WireError::Short);
    }
    Ok(body.split_to(head_bytes))
}
