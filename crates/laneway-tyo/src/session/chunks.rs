//! Reassembles large messages.

use std::collections::BTreeMap;

use crate::error::{Error, Result};
use crate::fields::Fields;

const TRANSFERS_MAX: usize = 16;
const CHUNKS_MAX: usize = 1_024;
const BYTES_MAX: usize = 32 << 20;

/// Chunks stay escaped until all are there, because JavaScript clients may cut a surrogate pair.
#[derive(Default)]
pub(super) struct Assembler(BTreeMap<String, Vec<Option<String>>>);

impl Assembler {
    /// Returns the message once it is complete. An error drops its transfer.
    pub(super) fn add(&mut self, chunk: &Fields) -> Result<Option<String>> {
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
        let mut parts = earlier.unwrap_or_else(|| vec![None; total]);
        if index >= total || parts.len() != total {
            return Err(Error::invalid(
                "The chunk's index or total does not fit its transfer",
            ));
        }
        parts[index] = Some(data.to_owned());
        let bytes: usize = self
            .0
            .values()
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
            self.0.insert(id, parts);
            return Ok(None);
        }
        let text: String = parts.into_iter().flatten().collect();
        serde_json::from_str(&format!("\"{text}\""))
            .map_err(|_| Error::invalid("The chunks do not form valid text"))
    }
}
