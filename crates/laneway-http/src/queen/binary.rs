//! The binary forms of the Queen contract that clients may send in place of JSON bodies. All integers are
//! little-endian.
//!
//! ```text
//! push:         "QPB1" ‖ u8 flags ‖ [u32 bytes unpacked, with PACKED] ‖ u32 groups ‖ groups
//! transaction:  "QTB1" ‖ u8 flags ‖ u32 bytes ‖ head (its JSON body without pushes)
//!               ‖ u32 groups ‖ groups with FRAMES
//! group:        u16 bytes ‖ queue ‖ u16 bytes ‖ lane ‖ u32 messages ‖ messages
//! message:      [u16 bytes ‖ transaction id, with IDS] ‖ u32 bytes ‖ payload
//! with FRAMES:  u32 bytes ‖ one zstd frame of messages: u32 bytes ‖ u8 flags ‖ 16 bytes of id
//!               ‖ u16 bytes ‖ transaction id ‖ [u16 bytes ‖ headers, with HEADERS] ‖ payload
//! headers:      u16 count ‖ for each: u8 bytes ‖ name ‖ u16 bytes ‖ value
//! ```
//!
//! Names and payloads are checked as those of JSON bodies are. What is unpacked counts as if it had been
//! received, and so do each message's headers as JSON, and 256 bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use bytes::{Buf, Bytes};
use laneway_core::ids::UuidText;
use laneway_node::{PushItem, bounded_json};

use super::headers;
use super::push::Lanes;
use crate::error::ApiError;
use crate::gateway::body::{BodyReader, Received};

/// `Content-Type` of both.
const CONTENT_TYPE: &str = "application/x-queen-push";

/// What each body starts with. No JSON does.
const PUSH: [u8; 4] = *b"QPB1";
const TRANSACTION: [u8; 4] = *b"QTB1";

/// Memory of a message beside its bytes, which may be as few as one.
const MESSAGE_BYTES: u64 = 256;

/// All behind the head is one zstd frame.
const PACKED: u8 = 1;
/// The answer has counts in place of results.
const COUNTS: u8 = 2;
/// Each message has a transaction id, maybe an empty one.
const IDS: u8 = 4;
/// The messages of each group are one zstd frame.
const FRAMES: u8 = 8;

/// The only flag of a message.
const HEADERS: u8 = 8;

/// Whether a body is in a binary form. Some of Queen's tools label every body as JSON.
pub(crate) fn is_binary(headers: &HeaderMap, body: &[u8]) -> bool {
    let value = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let kind = value.and_then(|value| value.split(';').next());
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(CONTENT_TYPE))
        || body.starts_with(&PUSH)
        || body.starts_with(&TRANSACTION)
}

/// What a binary body asks for.
#[derive(Debug)]
pub(crate) struct Body {
    /// The JSON part of a transaction; empty for a push.
    pub(crate) head: Bytes,
    /// Messages, in order of writing.
    pub(crate) items: Vec<PushItem>,
    /// The answer is to have counts in place of results.
    pub(crate) counts: bool,
}

/// Reads the body of a push.
pub(crate) fn push(
    bodies: &BodyReader,
    received: &mut Received,
    producer: Option<Arc<str>>,
) -> Result<Body, ApiError> {
    let whole = received.bytes.clone();
    let mut body = Reader::behind(&whole, PUSH)?;
    let flags = body.flags(PACKED | COUNTS | IDS | FRAMES)?;
    let rest = if flags & PACKED == 0 {
        whole.slice_ref(body.rest)
    } else {
        let bytes = body.u32()?;
        bodies.unpack(received, body.rest, bytes)?
    };
    let mut groups = Groups::new(bodies, received, producer);
    groups.read(&rest, flags)?;
    Ok(Body {
        head: Bytes::new(),
        items: groups.items,
        counts: flags & COUNTS != 0,
    })
}

/// Reads the body of a transaction.
pub(crate) fn transaction(
    bodies: &BodyReader,
    received: &mut Received,
    producer: Option<Arc<str>>,
) -> Result<Body, ApiError> {
    let whole = received.bytes.clone();
    let mut body = Reader::behind(&whole, TRANSACTION)?;
    let flags = body.flags(COUNTS)?;
    let head_bytes = body.u32()?;
    let head = whole.slice_ref(body.take(head_bytes)?);
    let mut groups = Groups::new(bodies, received, producer);
    groups.read(&whole.slice_ref(body.rest), FRAMES)?;
    Ok(Body {
        head: crate::json::or_empty_object(head),
        items: groups.items,
        counts: flags & COUNTS != 0,
    })
}

/// Maximum number of messages in one push.
pub(crate) fn messages_max(bodies: &BodyReader) -> usize {
    usize::try_from(bodies.bytes_max() / MESSAGE_BYTES).unwrap_or(usize::MAX)
}

/// Has a body count for what its messages take beside their text.
///
/// Errors: as [`BodyReader::charge`].
pub(crate) fn charge_messages(
    bodies: &BodyReader,
    received: &mut Received,
    messages: u64,
) -> Result<(), ApiError> {
    let bytes = messages.saturating_mul(MESSAGE_BYTES);
    let messages_max = messages_max(bodies) as u64;
    if messages > messages_max {
        return Err(ApiError::too_many_messages(messages, messages_max));
    }
    bodies.charge(received, bytes)
}

/// Messages of the groups read so far.
struct Groups<'a> {
    bodies: &'a BodyReader,
    received: &'a mut Received,
    lanes: Lanes,
    items: Vec<PushItem>,
}

impl<'a> Groups<'a> {
    fn new(bodies: &'a BodyReader, received: &'a mut Received, producer: Option<Arc<str>>) -> Self {
        Self {
            bodies,
            received,
            lanes: Lanes::of(producer),
            items: Vec::new(),
        }
    }

    fn read(&mut self, groups: &Bytes, flags: u8) -> Result<(), ApiError> {
        let mut body = Reader { rest: groups };
        for number in 0..body.u32()? {
            let names = (body.text()?, body.text()?);
            let messages = body.u32()?;
            charge_messages(self.bodies, self.received, messages.into())?;
            self.items.reserve(messages as usize);
            let place = |at| format!("groups[{number}].messages[{at}]");
            if flags & FRAMES != 0 {
                let bytes = body.u32()?;
                let packed = body.take(bytes)?;
                let unpacked = self
                    .bodies
                    .unpack(self.received, packed, unpacked_bytes(packed)?)?;
                let mut frames = Reader { rest: &unpacked };
                for at in 0..messages {
                    let frame = frames.frame()?;
                    // Its own id is the transaction id when it has no other.
                    let own = frame.transaction_id.is_empty().then(|| UuidText::new(frame.id));
                    let id = own.as_deref().unwrap_or(frame.transaction_id);
                    let mut item = self.message(|| place(at), &unpacked, names, id, frame.payload)?;
                    if !frame.headers.is_empty() {
                        // Escapes can make this copy six times as long as the frame.
                        let json = headers::to_json(&frame.headers)?;
                        self.bodies.charge(self.received, json.len() as u64)?;
                        item.set_headers(&json);
                    }
                    self.items.push(item);
                }
                frames.end()?;
            } else {
                for at in 0..messages {
                    let id = if flags & IDS == 0 { "" } else { body.text()? };
                    let bytes = body.u32()?;
                    let item = self.message(|| place(at), groups, names, id, body.take(bytes)?)?;
                    self.items.push(item);
                }
            }
        }
        body.end()
    }

    /// `payload` must lie in `body`.
    fn message(
        &mut self,
        place: impl Fn() -> String,
        body: &Bytes,
        (queue, lane): (&str, &str),
        id: &str,
        payload: &[u8],
    ) -> Result<PushItem, ApiError> {
        let json = bounded_json::parse_payload(payload)
            .map_err(|error| ApiError::bad_body(format!("{} is not valid JSON: {error}", place())))?;
        self.lanes.item(body, place, queue, Some(lane), Some(id), json)
    }
}

/// What a zstd frame says it holds.
fn unpacked_bytes(packed: &[u8]) -> Result<u32, ApiError> {
    let told = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
    told.and_then(|bytes| u32::try_from(bytes).ok())
        .ok_or_else(|| ApiError::bad_body("a group is not a zstd frame with a content size"))
}

/// A message as its client frames it.
struct Frame<'a> {
    id: u128,
    transaction_id: &'a str,
    headers: BTreeMap<&'a str, &'a str>,
    payload: &'a [u8],
}

/// What is left of a binary body.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn behind(body: &'a [u8], magic: [u8; 4]) -> Result<Self, ApiError> {
        let Some(rest) = body.strip_prefix(&magic) else {
            let name = String::from_utf8_lossy(&magic);
            return Err(ApiError::bad_body(format!(
                "a body of type {CONTENT_TYPE} must begin with {name} here"
            )));
        };
        Ok(Self { rest })
    }

    fn flags(&mut self, known: u8) -> Result<u8, ApiError> {
        let flags = self.rest.try_get_u8().map_err(|_| short())?;
        if flags & !known == 0 {
            return Ok(flags);
        }
        Err(ApiError::not_supported(format!(
            "the binary body has the flags {flags:#x}, of which only {known:#x} are known: send JSON"
        )))
    }

    fn u16(&mut self) -> Result<u32, ApiError> {
        self.rest.try_get_u16_le().map(u32::from).map_err(|_| short())
    }

    fn u32(&mut self) -> Result<u32, ApiError> {
        self.rest.try_get_u32_le().map_err(|_| short())
    }

    fn take(&mut self, bytes: u32) -> Result<&'a [u8], ApiError> {
        self.rest.split_off(..bytes as usize).ok_or_else(short)
    }

    /// Text with its length before it.
    fn text(&mut self) -> Result<&'a str, ApiError> {
        let bytes = self.u16()?;
        self.text_of(bytes)
    }

    fn text_of(&mut self, bytes: u32) -> Result<&'a str, ApiError> {
        str::from_utf8(self.take(bytes)?)
            .map_err(|_| ApiError::bad_body("a name in the binary body is not UTF-8"))
    }

    fn frame(&mut self) -> Result<Frame<'a>, ApiError> {
        let bytes = self.u32()?;
        let mut frame = Self {
            rest: self.take(bytes)?,
        };
        let flags = frame.flags(HEADERS)?;
        Ok(Frame {
            id: frame.rest.try_get_u128().map_err(|_| short())?,
            transaction_id: frame.text()?,
            headers: match flags {
                HEADERS => frame.headers()?,
                _ => BTreeMap::new(),
            },
            payload: frame.rest,
        })
    }

    fn headers(&mut self) -> Result<BTreeMap<&'a str, &'a str>, ApiError> {
        let bytes = self.u16()?;
        let mut block = Self {
            rest: self.take(bytes)?,
        };
        let mut headers = BTreeMap::new();
        for _ in 0..block.u16()? {
            let name_bytes = block.rest.try_get_u8().map_err(|_| short())?;
            headers.insert(block.text_of(name_bytes.into())?, block.text()?);
        }
        block.end().map(|()| headers)
    }

    fn end(&self) -> Result<(), ApiError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(ApiError::bad_body(format!(
            "the binary body has {} bytes more than it declares",
            self.rest.len()
        )))
    }
}

fn short() -> ApiError {
    ApiError::bad_body("the binary body ends too early")
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;

    use super::*;
    use crate::config::HttpConfig;

    const UNPACKED_BYTES_MAX: usize = 4096;

    fn bodies() -> BodyReader {
        let config = HttpConfig {
            body_bytes_max: UNPACKED_BYTES_MAX,
            ..HttpConfig::default()
        };
        BodyReader::new(&config, &laneway_node::memory::MemoryAccount::new(1 << 30))
    }

    async fn read(body: Vec<u8>) -> Result<Body, ApiError> {
        let bodies = bodies();
        let body = axum::body::Body::from(body);
        let mut received = bodies.read(&HeaderMap::new(), body, false).await?;
        if received.bytes.starts_with(b"QT") {
            transaction(&bodies, &mut received, None)
        } else {
            push(&bodies, &mut received, None)
        }
    }

    fn sized(text: &str) -> Vec<u8> {
        let bytes = u16::try_from(text.len()).unwrap().to_le_bytes();
        [&bytes[..], text.as_bytes()].concat()
    }

    fn long(bytes: &[u8]) -> Vec<u8> {
        let length = u32::try_from(bytes.len()).unwrap().to_le_bytes();
        [&length[..], bytes].concat()
    }

    /// One group with these (transaction id, payload).
    fn group(flags: u8, messages: &[(&str, &str)]) -> Vec<u8> {
        let mut all = Vec::new();
        for (id, payload) in messages {
            if flags & FRAMES != 0 {
                let frame = [&[0][..], &[7; 16], &sized(id), payload.as_bytes()].concat();
                all.extend(long(&frame));
            } else {
                if flags & IDS != 0 {
                    all.extend(sized(id));
                }
                all.extend(long(payload.as_bytes()));
            }
        }
        if flags & FRAMES != 0 {
            all = long(&zstd::bulk::compress(&all, 1).unwrap());
        }
        let count = u32::try_from(messages.len()).unwrap().to_le_bytes();
        let groups = 1u32.to_le_bytes();
        [&groups[..], &sized("q"), &sized(""), &count, &all].concat()
    }

    fn told(body: &Body) -> Vec<(&str, &str, &str)> {
        let items = body.items.iter();
        items
            .map(|item| {
                let payload = std::str::from_utf8(&item.payload).unwrap();
                (&*item.lane, &*item.transaction_id, payload)
            })
            .collect()
    }

    #[tokio::test]
    async fn every_form_gives_the_same_messages() {
        let messages = [("t-1", "{\"n\": 1}"), ("", "null")];
        let plain = group(IDS, &messages);
        let packed = [
            &b"QPB1"[..],
            &[PACKED | IDS],
            &u32::try_from(plain.len()).unwrap().to_le_bytes(),
            &zstd::bulk::compress(&plain, 1).unwrap(),
        ];
        let expected = [("Default", "t-1", "{\"n\": 1}"), ("Default", "", "null")];
        for body in [[&b"QPB1"[..], &[IDS | COUNTS], &plain].concat(), packed.concat()] {
            let read = read(body).await.unwrap();
            assert_eq!(told(&read), expected);
        }
        let minted = "07070707-0707-0707-0707-070707070707";
        let expected = [expected[0], ("Default", minted, "null")];
        let frames = group(FRAMES, &messages);
        let pushed = read([&b"QPB1"[..], &[FRAMES], &frames].concat()).await.unwrap();
        assert_eq!((told(&pushed), pushed.counts), (expected.to_vec(), false));
        let head = long(b"{\"operations\":[]}");
        let transaction = read([&b"QTB1"[..], &[COUNTS], &head, &frames].concat())
            .await
            .unwrap();
        assert_eq!(told(&transaction), expected);
        assert_eq!(
            (&*transaction.head, transaction.counts),
            (&b"{\"operations\":[]}"[..], true)
        );
    }

    #[tokio::test]
    async fn frames_carry_headers() {
        let body = |headers: &[u8]| {
            let length = u16::try_from(headers.len()).unwrap().to_le_bytes();
            let frame = [&[HEADERS][..], &[7; 16], &sized("t"), &length, headers, b"1"].concat();
            let frames = long(&zstd::bulk::compress(&long(&frame), 1).unwrap());
            let one = 1u32.to_le_bytes();
            [
                &b"QPB1"[..],
                &[FRAMES],
                &one,
                &sized("q"),
                &sized(""),
                &one,
                &frames,
            ]
            .concat()
        };
        let read_body = read(body(b"\x02\0\x01b\x01\0\"\x01a\0\0")).await.unwrap();
        let json =
            Bytes::from_static(br#"{"items":[{"queue":"q","payload":1,"headers":{"b":"\"","a":""}}]}"#);
        let expected = crate::queen::push::parse(None, None, &json, 1).unwrap();
        assert_eq!(told(&read_body), [("Default", "t", "1")]);
        assert!(expected.items[0].producer.is_some());
        assert_eq!(read_body.items[0].producer, expected.items[0].producer);
        for bad in [&b"\x01\0"[..], b"\x01\0\0\0\0", b"\0\0x", b"\x01\0\x01\xff\0\0"] {
            assert_eq!(read(body(bad)).await.unwrap_err().parts().0, 400, "{bad:?}");
        }
        let one = |name: &str, value: &str| {
            let name_bytes = u8::try_from(name.len()).unwrap();
            read(body(
                &[&[1, 0, name_bytes], name.as_bytes(), &sized(value)].concat(),
            ))
        };
        for name in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
            assert_eq!(one(name, "v").await.unwrap_err().parts().0, 400, "{name}");
        }
        one("a", &"x".repeat(700)).await.unwrap();
        assert_eq!(one("a", &"\u{1}".repeat(700)).await.unwrap_err().parts().0, 413);
    }

    #[tokio::test]
    async fn damage_and_bombs_are_refused() {
        let check = async |body: Vec<u8>, status: u16, part: &str| {
            let error = read(body).await.unwrap_err();
            assert_eq!(error.parts().0, status, "{}", error.parts().2);
            assert!(error.parts().2.contains(part), "{}", error.parts().2);
        };
        let good = [&b"QPB1"[..], &[FRAMES], &group(FRAMES, &[("t", "1")])].concat();
        for end in 5..good.len() {
            assert_eq!(
                read(good[..end].to_vec()).await.unwrap_err().parts().0,
                400,
                "{end}"
            );
        }
        check([&good[..], &[0]].concat(), 400, "1 bytes more").await;
        check(b"{}".to_vec(), 400, "must begin with QPB1").await;
        check(b"QPB1\x80".to_vec(), 400, "flags 0x80").await;
        let no_json = [&b"QPB1"[..], &[0], &group(0, &[("", "{")])].concat();
        check(no_json, 400, "groups[0].messages[0] is not valid JSON").await;
        let zeros = vec![b'0'; UNPACKED_BYTES_MAX + 1];
        let tiny = [("", "1"); UNPACKED_BYTES_MAX / 256 + 1];
        check(
            [&b"QPB1"[..], &[0], &group(0, &tiny)].concat(),
            413,
            "17 messages",
        )
        .await;
        let bomb = zstd::bulk::compress(&zeros, 1).unwrap();
        let length = u32::try_from(zeros.len()).unwrap();
        for told in [length, 10] {
            let body = [&b"QPB1"[..], &[PACKED], &told.to_le_bytes(), &bomb].concat();
            let status = if told == 10 { 400 } else { 413 };
            assert_eq!(read(body).await.unwrap_err().parts().0, status, "{told}");
        }
    }
}
