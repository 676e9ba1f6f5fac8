//! Reserves a request's peak memory between receiving its body and doing its work.

use laneway_wire::limits::ITEMS_MAX;

use super::{BodyReader, Received, line};
use crate::error::ApiError;
use crate::gateway::peak;
use crate::json;

impl BodyReader {
    /// Waits until the request may take `peak` bytes, which include its body.
    ///
    /// Errors: 413 or 429 if it could not fit alone, and 429 if its turn does not come in time.
    pub(crate) async fn reserve_peak(&self, received: &mut Received, peak: u64) -> Result<(), ApiError> {
        while !self.room.try_start_work(received, peak)? {
            Box::pin(self.room.wait_for_peak(received, peak)).await?;
        }
        Ok(())
    }

    /// Parses a body, and reserves the peak that `parse` returns with its result. Errors: as
    /// [`Self::reserve_peak`].
    ///
    /// Parsed items can take many times their text. So a request that has to wait drops them and is parsed
    /// again, and a long list is parsed only in its turn.
    pub(crate) async fn parse_reserved<T, E: From<ApiError>>(
        &self,
        received: &mut Received,
        mut parse: impl FnMut(&mut Received) -> Result<(T, u64), E>,
    ) -> Result<T, E> {
        let length = received.length;
        let charged = received.held.memory.bytes();
        loop {
            let has_turn = received.held.work.is_some();
            let mut spare = self.room.small_peak_bytes();
            if has_turn {
                spare = spare.max(self.room.alone_bytes().saturating_sub(peak::parsing(length, 0)));
            }
            let items_max = usize::try_from(spare / peak::PARSED_ITEM_BYTES).unwrap_or(usize::MAX);
            let known_peak = match json::with_room_for(items_max, || parse(received)) {
                Some(parsed) => {
                    let (parsed, peak) = parsed?;
                    if self.room.try_start_work(received, peak)? {
                        return Ok(parsed);
                    }
                    Some(peak)
                }
                None if has_turn => {
                    let items = ITEMS_MAX.max(items_max.saturating_add(1));
                    let stored = self.room.memory.stored_bytes();
                    return Err(self.room.refusal(peak::parsing(length, items), stored).into());
                }
                None => None,
            };
            // The next attempt charges again for what it unpacks.
            received.length = length;
            received.held.memory.resize(charged);
            line::shrink(&mut received.held.units, length as u64);
            if let Some(peak) = known_peak {
                Box::pin(self.room.wait_for_peak(received, peak)).await?;
            } else {
                let parsing = peak::parsing(length, ITEMS_MAX.min(length / peak::ITEM_TEXT_BYTES));
                Box::pin(self.room.wait_for_work(&mut received.held, parsing)).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use axum::http::HeaderMap;
    use laneway_node::memory::{MemoryAccount, MemoryKind};
    use tokio::time::timeout;

    use super::*;
    use crate::config::HttpConfig;

    const MIB: u64 = 1 << 20;

    thread_local! {
        static RESIDENT: Cell<u64> = const { Cell::new(0) };
    }

    fn reader(process_mib: u64) -> BodyReader {
        let config = HttpConfig {
            process_bytes_max: Some(process_mib * MIB),
            ..HttpConfig::default()
        };
        let mut reader = BodyReader::new(&config, &MemoryAccount::new(process_mib * MIB / 5 * 3));
        reader.room.measure = || RESIDENT.get();
        reader
    }

    async fn start(reader: &BodyReader, items: usize, peak: u64) -> Result<Received, ApiError> {
        let list = vec![r#"{"queue":"q","payload":1}"#; items].join(",");
        let body = format!(r#"{{"items":[{list}]}}"#);
        let mut received = reader.read(&HeaderMap::new(), body.into(), false).await?;
        let parsed = reader.parse_reserved(&mut received, |received| {
            let request: laneway_wire::PushRequest<'_> = json::parse(&received.bytes)?;
            Ok::<_, ApiError>((request.items.len(), peak))
        });
        assert_eq!(parsed.await?, items);
        Ok(received)
    }

    #[tokio::test(start_paused = true)]
    async fn large_peaks_and_long_lists_wait_while_small_requests_pass() {
        let reader = reader(256);
        for (items, peak) in [(1, 100 * MIB), (5_000, 1)] {
            let first = start(&reader, 1, 100 * MIB).await.unwrap();
            let mut second = Box::pin(start(&reader, items, peak));
            assert!(timeout(Duration::from_secs(5), &mut second).await.is_err());
            start(&reader, 100, MIB).await.unwrap();
            drop(first);
            second.await.unwrap();
        }
        assert_eq!(reader.room.memory.used_bytes(MemoryKind::Requests), 0);
    }

    #[tokio::test]
    async fn refusal_names_a_size_that_serves_the_request() {
        let error = start(&reader(256), 1, 290 * MIB).await.unwrap_err();
        assert_eq!(error.parts().0, 413);
        assert!(error.parts().2.contains("a node of 400 MiB"), "{error:?}");
        start(&reader(400), 1, 290 * MIB).await.unwrap();
    }

    #[tokio::test]
    async fn request_that_lacks_the_room_of_stored_state_may_be_retried() {
        let reader = reader(256);
        let stored = reader.room.memory.charge(MemoryKind::Partitions, 70 * MIB);
        assert_eq!(start(&reader, 1, 150 * MIB).await.unwrap_err().parts().0, 429);
        drop(stored);
        start(&reader, 1, 150 * MIB).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_request_that_runs_alone_waits_for_resident_memory_to_fall() {
        let reader = reader(256);
        RESIDENT.set(250 * MIB);
        start(&reader, 1, 30 * MIB).await.unwrap();
        assert_eq!(start(&reader, 1, 100 * MIB).await.unwrap_err().parts().0, 429);
        let mut waiting = Box::pin(start(&reader, 1, 100 * MIB));
        assert!(timeout(Duration::from_millis(200), &mut waiting).await.is_err());
        RESIDENT.set(150 * MIB);
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn parsing_stops_where_the_memory_ends() {
        assert_eq!(start(&reader(4), 10_000, 1).await.unwrap_err().parts().0, 413);
    }
}
