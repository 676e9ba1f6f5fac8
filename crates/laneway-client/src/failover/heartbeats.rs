//! Reads a long poll in which the node sends a space each second, and then a line with the real status.

use std::time::Duration;

use reqwest::{Response, StatusCode};
use tokio::sync::Notify;

/// A long poll is late this long after a heartbeat.
pub(super) const HEARTBEAT_LATE: Duration = Duration::from_millis(1_500);

/// Reads the whole body, and notifies `heartbeats` of each piece.
pub(crate) async fn read_body(mut response: Response, heartbeats: &Notify) -> reqwest::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        heartbeats.notify_one();
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Removes the heartbeats and their line. Returns its status, and whether the node asks to be avoided.
pub(crate) fn take_status(body: &mut Vec<u8>) -> Option<(StatusCode, bool)> {
    let start = body
        .iter()
        .position(|byte| *byte != b' ')
        .filter(|start| *start > 0)?;
    let line = &body[start..][..body[start..].iter().position(|byte| *byte == b'\n')?];
    let (status, reason) = line.split_at_checked(3)?;
    let found = (StatusCode::from_bytes(status).ok()?, !reason.is_empty());
    body.drain(..=start + line.len());
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_line_after_heartbeats_has_the_status() {
        for (text, expected, rest) in [
            ("   200\n{}", Some((200, false)), "{}"),
            (" 204\n", Some((204, false)), ""),
            (" 503 no-quorum\n{}\n", Some((503, true)), "{}\n"),
            ("200\n", None, "200\n"),
            ("  ", None, "  "),
            ("  200", None, "  200"),
            (" <html>\n", None, " <html>\n"),
        ] {
            let mut body = text.as_bytes().to_vec();
            let found = take_status(&mut body).map(|(status, avoid)| (status.as_u16(), avoid));
            assert_eq!((found, &body[..]), (expected, rest.as_bytes()), "{text:?}");
        }
    }
}
