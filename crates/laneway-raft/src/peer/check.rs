//! The fuzzer's entry point: runs every decoder of a peer's bytes.

use futures_util::FutureExt;

use super::frame::{BODY_BYTES_MAX, Kind, Received, read_frame_from_slice};
use super::handshake;
use super::message::{self, Verb};

/// Decodes `bytes` as one direction of a connection. Describes each frame, and then the error that ended it.
#[must_use]
pub fn check_peer_bytes(bytes: &[u8]) -> Vec<String> {
    let mut input = bytes;
    let mut lines = Vec::new();
    loop {
        let read = read_frame_from_slice(&mut input, BODY_BYTES_MAX).now_or_never();
        match read.expect("bytes in memory are there at once") {
            Ok(frame) => lines.push(describe(frame)),
            Err(error) => {
                lines.push(error.to_string());
                return lines;
            }
        }
    }
}

fn describe(Received { kind, mut body, .. }: Received) -> String {
    match kind {
        Kind::Hello => handshake::describe(body),
        Kind::Item => format!(
            "{:?}",
            message::decode_append(body).map(|request| request.entries.len())
        ),
        Kind::ItemResponse => format!("{:?}", message::decode_appended(&body)),
        Kind::Response => format!(
            "{:?} {:?} {:?}",
            message::decode_vote_response(&body),
            message::decode_append_response(&body, None),
            message::decode_snapshot_status(&body)
        ),
        Kind::Failure | Kind::End => format!("{kind:?}"),
        Kind::Call => match Verb::take(&mut body) {
            Ok(Verb::Vote | Verb::PreVote) => format!("{:?}", message::decode_vote(&body)),
            Ok(Verb::Append) => format!(
                "{:?}",
                message::decode_append(body).map(|request| request.entries.len())
            ),
            Ok(Verb::TransferLeader) => format!("{:?}", message::decode_transfer(&body)),
            Ok(Verb::SnapshotOffer) => format!(
                "{:?}",
                message::decode_snapshot_offer(body).map(|(_, offer)| offer.files.len())
            ),
            Ok(Verb::SnapshotState) => format!("{:?}", message::decode_snapshot_query(&body)),
            Ok(Verb::SnapshotChunk) => format!("{:?}", message::decode_snapshot_part(&body)),
            Ok(Verb::Keepalive) => super::keepalive::decode(&body).count().to_string(),
            Ok(Verb::Confirm) => super::confirm::decode(&body).count().to_string(),
            Ok(Verb::Node) => "node".to_owned(),
            Err(error) => error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use laneway_core::ids::PartitionId;

    use super::*;
    use crate::peer::frame::Frame;

    // No runtime: the fuzzer has none.
    #[test]
    fn frames_are_described_up_to_the_first_error() {
        let frame = |kind, body| {
            let frame = Frame::new(kind, PartitionId(1), 7, Bytes::from_static(body));
            frame.encode(BODY_BYTES_MAX).unwrap().concat()
        };
        let bytes = [frame(Kind::End, b""), frame(Kind::Call, b"\xff"), vec![1, 2, 3]].concat();
        let lines = check_peer_bytes(&bytes);
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert_eq!(lines[0], "End");
    }
}
