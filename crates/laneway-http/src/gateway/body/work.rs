//! Reserves a request's peak memory between receiving its body and doing its work.

use std::ops::Range;
use std::time::Duration;

use laneway_node::memory::{Class, Peak, Size};
use laneway_node::runtime::release_memory;
use laneway_wire::limits::ITEMS_MAX;
use tokio::time::{Instant, sleep};

use super::{BodyReader, Received, WAIT_MAX};
use crate::error::ApiError;
use crate::gateway::peak;
use crate::json;

/// An idle thread takes a quarter of a second to give up its memory.
const RELEASE_PAUSE: Duration = Duration::from_millis(100);
const RELEASE_ATTEMPTS: usize = 6;

/// A body is compared with the measured process when it passes this size.
const LARGE_BYTES: usize = 8 << 20;

/// A container's limit also counts the program's code and its sockets, which the measure leaves out.
const UNMEASURED_BYTES_MAX: u64 = 16 << 20;

impl BodyReader {
    /// Waits until the request may take `peak` bytes, which include its body.
    ///
    /// Errors: 413 or 429 if it could not fit alone, and 429 if its turn does not come in time.
    pub(crate) async fn reserve_peak(&self, received: &mut Received, peak: u64) -> Result<(), ApiError> {
        if !self.try_start_work(received, peak.into())? {
            Box::pin(self.wait_for_peak(received, peak.into())).await?;
        }
        Ok(())
    }

    /// Parses a body, and reserves the peak that `parse` returns with its result. Errors: as
    /// [`Self::reserve_peak`].
    ///
    /// Parsed items can take many times their text. So a request that has to wait drops them and is parsed
    /// again, and a long list is parsed only in its turn, and only as far as the process has room.
    pub(crate) async fn parse_reserved<T, P: Into<Peak>, E: From<ApiError>>(
        &self,
        received: &mut Received,
        mut parse: impl FnMut(&mut Received) -> Result<(T, P), E>,
    ) -> Result<T, E> {
        let length = received.length;
        let charged = received.held.memory.size();
        let plan = self.memory.plan();
        loop {
            let has_turn = received.work.size().claim > 0;
            let (alone, room) = if has_turn {
                let alone = plan.peak_max(self.memory.stored_bytes());
                (alone, self.measured_room(received, alone))
            } else {
                (0, 0)
            };
            let spare = plan.small_peak.max(room.saturating_sub(peak::parsing(length, 0)));
            let items_max = usize::try_from(spare / peak::PARSED_ITEM_BYTES).unwrap_or(usize::MAX);
            let known_peak = match json::with_room_for(items_max, || parse(received)) {
                Some(parsed) => {
                    let (parsed, peak) = parsed?;
                    let peak: Peak = peak.into();
                    if self.try_start_work(received, peak)? {
                        return Ok(parsed);
                    }
                    Some(peak)
                }
                // The list may fit once the process has returned memory. Its length is still unknown.
                None if room < alone => Some(alone.min(room.saturating_add(room / 4)).into()),
                None if has_turn => {
                    let items = ITEMS_MAX.max(items_max.saturating_add(1));
                    let stored = self.memory.stored_bytes();
                    return Err(self.refusal(peak::parsing(length, items), stored).into());
                }
                None => None,
            };
            // The next attempt charges again for what it unpacks.
            received.length = length;
            received.held.memory.resize(charged);
            if let Some(peak) = known_peak {
                Box::pin(self.wait_for_peak(received, peak)).await?;
            } else {
                let parsing = peak::parsing(length, ITEMS_MAX.min(length / peak::ITEM_TEXT_BYTES));
                Box::pin(self.wait_for_work(received, parsing)).await?;
            }
        }
    }

    /// Reserves `peak`, unless that would have to wait. Fails if it could not fit even alone.
    fn try_start_work(&self, received: &mut Received, peak: Peak) -> Result<bool, ApiError> {
        let deciding = self.memory.plan().deciding_bytes(peak);
        let size = work_size(received, peak.highest);
        if deciding <= self.memory.plan().small_peak {
            received.work.resize(size.claiming(0));
            return Ok(true);
        }
        self.check_peak(deciding)?;
        let may_start = received.work.try_reserve(size) && !self.is_tight(received, peak.highest);
        if may_start {
            received.work.resize(size);
        }
        Ok(may_start)
    }

    async fn wait_for_work(&self, received: &mut Received, peak: u64) -> Result<(), ApiError> {
        let size = work_size(received, peak);
        if received.work.try_reserve(size) {
            return Ok(());
        }
        // Those ahead in the line may need what this request has.
        received.work.resize(Size::default());
        received.headroom = None;
        let is_reserved = received.work.reserve(size, WAIT_MAX).await;
        is_reserved.then_some(()).ok_or_else(|| self.full())
    }

    /// Waits for the turn of `peak`, and until earlier work has returned enough memory to the system.
    pub(super) async fn wait_for_peak(&self, received: &mut Received, peak: Peak) -> Result<(), ApiError> {
        self.wait_for_work(received, peak.highest).await?;
        let deciding = self.memory.plan().deciding_bytes(peak);
        let peak = peak.highest;
        let is_tight = self.is_tight(received, peak);
        received.measured_peak = received.measured_peak.max(peak);
        if !is_tight {
            return Ok(());
        }
        if received.headroom.is_none() {
            received.headroom = Some(Box::new(self.memory.reserve_headroom().await));
        }
        let missing = self.await_release(received.bytes.len(), peak).await;
        if missing > 0 {
            let taken = (self.memory.plan().peak_max(0) + missing).saturating_sub(deciding);
            return Err(self.refusal(deciding, taken));
        }
        Ok(())
    }

    /// Pauses a body once, when it becomes large, because the previous request may still be writing its log
    /// entry. `expected` is its size, or 0 if that is unknown. Returns how long it has paused.
    pub(super) async fn pause_if_large(&self, lengths: Range<usize>, expected: usize) -> Duration {
        if !lengths.contains(&LARGE_BYTES) {
            return Duration::ZERO;
        }
        let start = Instant::now();
        let body = if expected > 0 {
            expected
        } else {
            self.body_bytes_max
        };
        Box::pin(self.await_release(lengths.end, body as u64 + self.bytes_max())).await;
        start.elapsed()
    }

    /// Waits a moment for the process to have room for `peak`, and returns what is still missing.
    async fn await_release(&self, body_bytes: usize, peak: u64) -> u64 {
        for _ in 0..RELEASE_ATTEMPTS {
            if self.missing_bytes(body_bytes, peak) == 0 {
                return 0;
            }
            // Each poll of a large request takes a thread, so this gets a task of its own.
            tokio::spawn(release_memory());
            sleep(RELEASE_PAUSE).await;
        }
        self.missing_bytes(body_bytes, peak)
    }

    /// Whether `peak` would leave no room for maintenance to copy the largest message. Only a request that
    /// runs alone is measured, so memory that does not fall stops no other.
    pub(super) fn is_tight(&self, received: &Received, peak: u64) -> bool {
        peak > self.granted_peak(received)
            && self.missing_bytes(received.bytes.len(), peak.saturating_add(self.bytes_max())) > 0
    }

    /// The peak that needs no measurement, because it fits in the share or has had one.
    fn granted_peak(&self, received: &Received) -> u64 {
        self.memory.plan().share(Class::Work).max(received.measured_peak)
    }

    /// The part of `peak` that the process has room for.
    fn measured_room(&self, received: &Received, peak: u64) -> u64 {
        let granted = self.granted_peak(received);
        let missing = self.missing_bytes(received.bytes.len(), peak);
        peak.saturating_sub(missing).max(granted.min(peak))
    }

    /// By how much the process holds too much for `peak`, which includes the body.
    fn missing_bytes(&self, body_bytes: usize, peak: u64) -> u64 {
        let needed = peak
            .saturating_add((self.measure)())
            .saturating_sub(body_bytes as u64);
        let plan = self.memory.plan();
        let unmeasured = UNMEASURED_BYTES_MAX.min(plan.limit.bytes / 16);
        needed.saturating_sub(plan.resident.min(plan.limit.bytes - unmeasured))
    }
}

/// The body's reservation already pays for a part of the peak.
fn work_size(received: &Received, peak: u64) -> Size {
    Size::small(peak.saturating_sub(received.held.memory.size().bytes)).claiming(peak)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use axum::http::HeaderMap;
    use laneway_node::memory::{MemoryAccount, MemoryKind, MemoryPlan, ProcessLimit};
    use tokio::time::timeout;

    use super::*;
    use crate::config::HttpConfig;

    const MIB: u64 = 1 << 20;

    thread_local! {
        static RESIDENT: Cell<u64> = const { Cell::new(0) };
    }

    fn reader(process_mib: u64) -> BodyReader {
        let limit = ProcessLimit {
            bytes: process_mib * MIB,
            is_configured: false,
        };
        let memory = MemoryAccount::with_plan(MemoryPlan::new(Some(limit), limit.default_total()));
        let mut reader = BodyReader::new(&HttpConfig::default(), &memory);
        reader.measure = || RESIDENT.get();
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
        assert_eq!(reader.memory.used_bytes(MemoryKind::Requests), 0);
    }

    #[tokio::test]
    async fn peak_is_charged_whole_and_leaves_room_for_what_its_body_unpacks() {
        let reader = reader(256);
        let _full = reader
            .memory
            .charge(MemoryKind::Partitions, reader.memory.stored_bytes_max());
        let mut received = start(&reader, 1, 36 * MIB).await.unwrap();
        assert_eq!(reader.memory.used_bytes(MemoryKind::Requests), 36 * MIB);
        reader.charge(&mut received, 17 * MIB).unwrap();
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
        let stored = reader.memory.charge(MemoryKind::Partitions, 70 * MIB);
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
        RESIDENT.set(140 * MIB);
        waiting.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn large_body_pauses_while_the_process_holds_much() {
        let (reader, headers) = (reader(256), HeaderMap::new());
        for (resident_mib, body_mib, pauses) in [(190, 9, true), (190, 7, false), (50, 9, false)] {
            RESIDENT.set(resident_mib * MIB);
            let start = Instant::now();
            let body = vec![b'1'; body_mib << 20].into();
            let received = reader.read_verbatim(&headers, body).await.unwrap();
            assert_eq!(received.length, body_mib << 20);
            assert_eq!(start.elapsed() >= RELEASE_PAUSE, pauses);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn uncertain_peak_starts_only_in_a_process_that_holds_little() {
        let reader = reader(256);
        let peak = Peak {
            likely: 180 * MIB,
            highest: 225 * MIB,
        };
        for (resident_mib, refusal) in [(30, Some(429)), (10, None)] {
            RESIDENT.set(resident_mib * MIB);
            let mut received = reader.read(&HeaderMap::new(), "{}".into(), false).await.unwrap();
            let result = reader
                .parse_reserved(&mut received, |_| Ok::<_, ApiError>(((), peak)))
                .await;
            assert_eq!(result.err().map(|error| error.parts().0), refusal);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_list_is_parsed_only_while_the_process_has_room_for_it() {
        let reader = reader(256);
        RESIDENT.set(230 * MIB);
        let began = Instant::now();
        start(&reader, 5_000, 1).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(start(&reader, 100_000, 1).await.unwrap_err().parts().0, 429);
        let mut waiting = Box::pin(start(&reader, 100_000, 1));
        assert!(timeout(Duration::from_millis(200), &mut waiting).await.is_err());
        RESIDENT.set(140 * MIB);
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn parsing_stops_where_the_memory_ends() {
        assert_eq!(start(&reader(4), 10_000, 1).await.unwrap_err().parts().0, 413);
    }
}
