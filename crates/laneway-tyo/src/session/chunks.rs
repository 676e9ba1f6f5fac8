//! Reassembles large messages.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use laneway_node::Buffer;
use tokio::time::{Instant, sleep};

use super::{ROOM_POLL, Session};
use crate::error::{Error, Result};
use crate::fields::Fields;

const TRANSFERS_MAX: usize = 16;
const CHUNKS_MAX: usize = 1_024;
const BYTES_MAX: usize = 32 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
const ROOM_WAIT: Duration = Duration::from_secs(30);

impl Session {
    /// Reserves room for a whole transfer at its first chunk, so that unfinished transfers cannot block each
    /// other.
    pub(super) async fn add_chunk(&mut self, payload: &str) -> Result<Option<String>> {
        let reserved = self.chunks.expected_bytes();
        let (result, started) = (self.chunks.add(Fields::parse(payload)?), Instant::now());
        // The chunk's event pays for the chunk until it is handled.
        let needed = self.chunks.expected_bytes().saturating_sub(payload.len());
        while needed > reserved && !self.chunks_charge.try_resize_for_transfers(needed) {
            if started.elapsed() >= ROOM_WAIT {
                self.chunks = Assembler::default();
                self.charge_transfers();
                return Err(Error::new(
                    429,
                    "Too many large messages are arriving (tyo.buffers_bytes_max or memory_bytes_max); this one was dropped",
                ));
            }
            sleep(ROOM_POLL).await;
        }
        self.charge_transfers();
        result
    }

    fn charge_transfers(&mut self) {
        let bytes = self.chunks.expected_bytes();
        self.chunks_charge.resize(bytes);
        self.client.flow.has_transfer.store(bytes > 0, SeqCst);
    }

    pub(super) fn expire_chunks(&mut self) {
        self.chunks
            .0
            .retain(|_, (deadline, _)| *deadline > Instant::now());
        self.charge_transfers();
        let error = Error::new(408, "A chunked message stayed incomplete and was dropped");
        self.client.emit_error("ERROR", &error);
    }
}

/// Chunks stay escaped until all are there, because JavaScript clients may cut a surrogate pair.
#[derive(Default)]
pub(super) struct Assembler(BTreeMap<String, (Instant, Vec<Option<String>>)>);

impl Assembler {
    /// When the oldest transfer expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.values().map(|(deadline, _)| *deadline).min()
    }

    /// The size of the transfers, if each missing chunk is as large as the largest so far.
    fn expected_bytes(&self) -> usize {
        let largest = |parts: &[Option<String>]| parts.iter().flatten().map(String::len).max().unwrap_or(0);
        let sizes = self.0.values().map(|(_, parts)| parts.len() * largest(parts));
        sizes.sum::<usize>().min(BYTES_MAX)
    }

    /// Returns the message once it is complete. An error drops its transfer.
    pub(super) fn add(&mut self, chunk: Fields) -> Result<Option<String>> {
        let id = chunk.required(&["transferId"])?;
        let earlier = self.0.remove(&id);
        let data = chunk
            .raw(&["data"])
            .and_then(|data| data.get().strip_prefix('"')?.strip_suffix('"'));
        let number = |key| chunk.get::<usize>(&[key], "a whole number");
        let (Some(data), Some(index), Some(total @ 1..=CHUNKS_MAX)) =
            (data, number("index")?, number("total")?)
        else {
            return Err(Error::invalid(format!(
                "A chunk needs data, an index and a total of 1 to {CHUNKS_MAX}"
            )));
        };
        let (deadline, mut parts) =
            earlier.unwrap_or_else(|| (Instant::now() + TRANSFER_TIMEOUT, vec![None; total]));
        if index >= total || parts.len() != total {
            return Err(Error::invalid(
                "The chunk's index or total does not fit its transfer",
            ));
        }
        parts[index] = Some(data.to_owned());
        drop(chunk);
        let bytes: usize = self
            .0
            .values()
            .map(|(_, parts)| parts)
            .chain([&parts])
            .flatten()
            .flatten()
            .map(String::len)
            .sum();
        if bytes > BYTES_MAX || self.0.len() >= TRANSFERS_MAX {
            return Err(Error::new(
                413,
                format!("A socket can have {TRANSFERS_MAX} transfers with {BYTES_MAX} bytes in all"),
            ));
        }
        if parts.contains(&None) {
            self.0.insert(id, (deadline, parts));
            return Ok(None);
        }
        let mut quoted = Buffer::with_capacity(bytes + 2);
        quoted.extend(b"\"");
        for part in parts.into_iter().flatten() {
            quoted.extend(part.as_bytes());
        }
        quoted.extend(b"\"");
        serde_json::from_slice(quoted.as_ref())
            .map_err(|_| Error::invalid("The chunks do not form valid text"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded::Seeded;

    fn chunk(id: usize, index: &str, total: &str, data: &str) -> Fields {
        Fields::parse(&format!(
            r#"{{"transferId":"{id}","index":{index},"total":{total},"data":{data}}}"#
        ))
        .unwrap()
    }

    #[test]
    fn any_split_in_any_order_restores_the_text() {
        for seed in 0..300 {
            let (mut random, mut assembler) = (Seeded(seed), Assembler::default());
            let text = random.pick(&["a", "\"", "\\", "\n", "é", "😀"], 30).concat();
            let units: Vec<_> = text
                .encode_utf16()
                .map(|unit| match u8::try_from(unit) {
                    Ok(byte) if byte.is_ascii() => byte.escape_ascii().to_string(),
                    _ => format!("\\u{unit:04x}"),
                })
                .collect();
            let mut parts: Vec<_> = units.chunks(1 + random.below(7)).enumerate().collect();
            let total = parts.len().to_string();
            while !parts.is_empty() {
                let (index, data) = parts.swap_remove(random.below(parts.len()));
                let next = chunk(0, &index.to_string(), &total, &format!("\"{}\"", data.concat()));
                assert_eq!(
                    assembler.add(next).unwrap(),
                    parts.is_empty().then(|| text.clone()),
                    "seed {seed}"
                );
            }
            assert!(assembler.0.is_empty());
        }
    }

    #[test]
    fn malformed_chunks_drop_their_transfer_and_stay_within_the_limit() {
        let (mut random, mut assembler) = (Seeded(0), Assembler::default());
        for _ in 0..5_000 {
            let numbers = ["0", "1", "2", "3", "1024", "1025", "-1", "1e99", "null"];
            let [index, total] = [(); 2].map(|()| random.pick(&numbers, 1)[0]);
            let data = random.pick(&[r#""""#, r#""a""#, r#""\ud83d""#, "[]"], 1)[0];
            let id = random.below(200);
            let is_pending = matches!(assembler.add(chunk(id, index, total, data)), Ok(None));
            assert_eq!(assembler.0.contains_key(&id.to_string()), is_pending);
            assert!(assembler.0.len() <= TRANSFERS_MAX);
        }
    }
}
