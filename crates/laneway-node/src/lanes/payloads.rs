//! Payloads of an answer's messages, which travel between nodes beside its other fields.

use bytes::Bytes;

use crate::api::PoppedMessage;

/// Takes the payloads out; with them, how long each is.
pub(super) fn take<'a>(messages: impl Iterator<Item = &'a mut PoppedMessage>) -> (Vec<Bytes>, Vec<u32>) {
    messages
        .map(|message| {
            let payload = std::mem::take(&mut message.payload);
            let bytes = u32::try_from(payload.len()).expect("a request body is far below 4 GiB");
            (payload, bytes)
        })
        .unzip()
}

/// Puts them back; false when they do not fit the messages.
pub(super) fn put_back<'a>(
    messages: impl Iterator<Item = &'a mut PoppedMessage>,
    payload_bytes: Vec<u32>,
    mut payload: Bytes,
) -> bool {
    let mut lengths = payload_bytes.into_iter();
    for message in messages {
        let bytes = lengths.next().map(|bytes| bytes as usize);
        let Some(bytes) = bytes.filter(|bytes| *bytes <= payload.len()) else {
            return false;
        };
        message.payload = payload.split_to(bytes);
    }
    payload.is_empty() && lengths.next().is_none()
}
