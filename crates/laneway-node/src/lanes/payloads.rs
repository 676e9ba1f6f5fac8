//! Detaches message payloads from a reply and restores them. Between nodes, payloads are sent apart from the
//! other fields.

use bytes::Bytes;

use crate::api::PoppedMessage;

/// Takes the payloads out of `messages`. Returns them and their lengths.
pub(super) fn take<'a>(messages: impl Iterator<Item = &'a mut PoppedMessage>) -> (Vec<Bytes>, Vec<u32>) {
    messages
        .map(|message| {
            let payload = std::mem::take(&mut message.payload);
            let bytes = u32::try_from(payload.len()).expect("a request body is far below 4 GiB");
            (payload, bytes)
        })
        .unzip()
}

/// Cuts `payload` at the given lengths and puts the pieces back. Returns false if they do not match the
/// messages.
pub(super) fn restore<'a>(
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
