//! Divides a process's memory. See `docs/internals/memory.md`.

use laneway_storage::rows::SledRowStore;

const MIB: u64 = 1 << 20;

/// Stored state and one request may take this many fortieths of the process: 85%, less an eighth for the
/// program and its caches.
const USABLE_FORTIETHS: u64 = 29;

/// The memory that a process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessLimit {
    pub bytes: u64,
    /// Whether `process_bytes_max` is set. Margins refuse what earlier releases served, so they need it.
    pub is_configured: bool,
}

impl ProcessLimit {
    /// The limit less a margin for the freed pages that threads still hold.
    pub fn planned_bytes(self) -> u64 {
        self.bytes - u64::from(self.is_configured) * (self.bytes / 4).min(48 * MIB)
    }

    /// The default of `memory_bytes_max`.
    pub fn default_total(self) -> u64 {
        self.planned_bytes() / 5 * 3
    }
}

/// What a reservation is for. A request may wait only for a class below those that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The small bodies of acks, deletions and operators' actions, when `Body` is full.
    Settle,
    /// HTTP bodies and tyo-mq frames.
    Body,
    /// A request's peak, the copies of topics, and due timers.
    Work,
    /// The process's last free memory, which maintenance and the very largest requests use one at a time.
    Headroom,
    /// Listings and searches, whose size is unknown beforehand.
    Scan,
    /// Responses and deliveries.
    Read,
}

impl Class {
    pub const ALL: [Self; 6] = [
        Self::Settle,
        Self::Body,
        Self::Work,
        Self::Headroom,
        Self::Scan,
        Self::Read,
    ];
}

/// Two estimates of the most memory that a request takes at once.
#[derive(Clone, Copy, Debug)]
pub struct Peak {
    pub likely: u64,
    pub highest: u64,
}

impl From<u64> for Peak {
    fn from(bytes: u64) -> Self {
        Self {
            likely: bytes,
            highest: bytes,
        }
    }
}

/// The sizes that follow from the process's limit and the account's total. All but the last two are bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPlan {
    /// `u64::MAX` bytes if there is none.
    pub limit: ProcessLimit,
    /// The part of the limit that goes with the total.
    pub size: u64,
    pub total: u64,
    pub stored: u64,
    /// The default of each of the four caches.
    pub cache: u64,
    /// The row store's part of the cache of payload locations. It is 0 if the node is too small to open one.
    pub row_store: u64,
    /// The default of the caps on bodies, responses and tyo-mq buffers.
    pub cap: u64,
    /// While the process holds more than this, a class stops growing once it has `unthrottled`.
    pub watermark: u64,
    pub unthrottled: u64,
    /// What the process may hold at the peak of a request that runs alone.
    pub resident: u64,
    /// A peak of up to this size neither waits nor is too large.
    pub small_peak: u64,
    /// The most that one body is charged with its copies.
    pub body: u64,
    /// The charge for one listing or search.
    pub scan: u64,
    pub connections: u64,
    pub connections_floor: u64,
    pub overflow_connections: u64,
    /// The running requests of one peer connection.
    pub peer_window: u64,
    pub key_waits: u64,
    pub workers: u64,
    pub topic_copies: u64,
    /// The due timers that all partitions read at once.
    pub timers: u64,
    /// How many backups may run. Each buffers about 12 MiB.
    pub backups: u16,
    /// How many waiting readers may read one partition at once. Each reserves a few hundred KiB.
    pub read_turns: usize,
}

impl MemoryPlan {
    pub fn new(limit: Option<ProcessLimit>, total: u64) -> Self {
        let limit = limit.unwrap_or(ProcessLimit {
            bytes: u64::MAX,
            is_configured: false,
        });
        let planned = limit.planned_bytes();
        let size = planned.min((total / 3).saturating_mul(5));
        // A small node keeps more than a quarter, so that the largest requests fit.
        let in_flight = (total / 4).max(total.div_ceil(2).min(80 * MIB));
        // A small account does not make the program smaller.
        let watermark = total.saturating_add(total / 9).max(192 * MIB);
        let cache = size / 16;
        let has_row_store = cache >= 2 * SledRowStore::MEMORY_BYTES;
        Self {
            limit,
            size,
            total,
            stored: total - in_flight,
            cache,
            row_store: u64::from(has_row_store) * SledRowStore::MEMORY_BYTES,
            cap: size / 8,
            watermark: watermark.min(planned / 3 * 2).max(total),
            unthrottled: total / 8,
            resident: limit.bytes / 100 * if limit.is_configured { 75 } else { 100 },
            small_peak: (total / 128).max(MIB),
            body: total / 2,
            scan: (total / 12).min(16 * MIB),
            connections: total / 2,
            connections_floor: total / 16,
            overflow_connections: total / 32,
            peer_window: (total / 8).clamp(16 * MIB, 512 * MIB),
            key_waits: total / 16,
            workers: (total / 32).min(32 * MIB),
            topic_copies: (total / 8).min(64 * MIB),
            timers: total / 64,
            backups: u16::try_from(total / (64 * MIB)).unwrap_or(u16::MAX).max(2),
            read_turns: (total / (16 * MIB)).clamp(2, 256) as usize,
        }
    }

    /// What a class may hold even when the pool is full.
    pub fn floor(&self, class: Class) -> u64 {
        match class {
            Class::Settle => self.total / 32 * 3,
            Class::Body | Class::Read => self.total / 64,
            Class::Work | Class::Headroom | Class::Scan => 0,
        }
    }

    /// What the large reservations of a class may claim together. A larger one runs alone.
    pub fn share(&self, class: Class) -> u64 {
        match class {
            Class::Settle | Class::Headroom => 0,
            Class::Body => self.total / 4,
            Class::Work => (self.total / 4).max(32 * MIB),
            Class::Scan => self.total / 3,
            Class::Read => self.total / 2,
        }
    }

    /// What waiting readers may hold beside `stored` bytes. They mostly borrow unused room of stored state.
    pub fn readers(&self, stored: u64) -> u64 {
        (self.total - self.stored) / 4 + self.stored.saturating_sub(stored) / 8 * 7
    }

    /// The claim of a page of messages. Each may be as large as a body, so only four pages load at once.
    pub fn page_claim(&self) -> u64 {
        self.share(Class::Scan) / 5 + 1
    }

    /// The claim of a message that exceeds its read's grant: one to four of them load at once.
    pub fn oversized_claim(&self) -> u64 {
        let share = self.share(Class::Read);
        (64 * MIB).clamp(share / 5 + 1, share / 2 + 1)
    }

    /// The parts of the size. They add up to it, unless `memory_bytes_max` leaves nothing for the program.
    pub fn parts(&self) -> [(&'static str, u64); 5] {
        let floors = Class::ALL.map(|class| self.floor(class)).iter().sum();
        let rest = self.size.saturating_sub(self.total);
        [
            ("stored state", self.stored),
            ("work in flight", self.total - self.stored),
            ("floors", floors),
            ("default caches", 4 * self.cache),
            ("program", rest.saturating_sub(floors + 4 * self.cache)),
        ]
    }

    /// The estimate that decides whether a request is too large.
    pub fn deciding_bytes(&self, peak: Peak) -> u64 {
        if self.limit.is_configured {
            peak.highest
        } else {
            peak.likely
        }
    }

    /// The largest peak beside `stored` bytes. A node that stores too much keeps some room, to be emptied.
    pub fn peak_max(&self, stored: u64) -> u64 {
        let usable = self.limit.bytes / 40 * USABLE_FORTIETHS;
        usable.saturating_sub(stored).max(self.limit.bytes / 8)
    }

    /// The smallest limit under which a peak and stored state of `bytes` together fit.
    pub fn limit_for(bytes: u64) -> u64 {
        bytes.div_ceil(USABLE_FORTIETHS) * 40
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(mib: u64, is_configured: bool) -> MemoryPlan {
        let limit = ProcessLimit {
            bytes: mib * MIB,
            is_configured,
        };
        MemoryPlan::new(Some(limit), limit.default_total())
    }

    #[test]
    fn parts_add_up_at_every_size() {
        for plan in (64..=65_536).flat_map(|mib| [plan(mib, false), plan(mib, true)]) {
            let parts = plan.parts().map(|(_, bytes)| bytes);
            assert_eq!(parts.iter().sum::<u64>(), plan.size, "{plan:?}");
            assert!(parts.iter().all(|bytes| *bytes > plan.size / 16), "{plan:?}");
            assert!(plan.limit.planned_bytes() - plan.size < 5, "{plan:?}");
            assert!((plan.total..plan.size).contains(&plan.watermark), "{plan:?}");
            assert!(
                plan.stored + plan.peak_max(plan.stored) < plan.resident,
                "{plan:?}"
            );
        }
    }

    /// The columns are the total, stored state, and the largest peak on an empty and on a full node.
    #[test]
    fn limits_are_those_of_release_0_7() {
        for (mib, is_configured, expected) in [
            (64, true, [28, 14, 46, 31]),
            (256, false, [153, 76, 185, 108]),
            (256, true, [124, 62, 185, 123]),
            (512, false, [307, 227, 371, 143]),
            (1024, true, [585, 439, 742, 303]),
        ] {
            let plan = plan(mib, is_configured);
            let found = [
                plan.total,
                plan.stored,
                plan.peak_max(0),
                plan.peak_max(plan.stored),
            ];
            assert_eq!(found.map(|bytes| bytes / MIB), expected, "{plan:?}");
        }
    }

    #[test]
    fn only_a_node_with_room_for_it_has_a_row_store() {
        let row_store = |mib| plan(mib, false).row_store / MIB;
        assert_eq!([64, 512, 1024, 2048].map(row_store), [0, 0, 0, 48]);
    }

    #[test]
    fn size_and_watermark_suit_small_and_generous_totals() {
        for (total, limit, size, watermark) in [
            (540, 900, 900, 600),
            (540, 9000, 900, 600),
            (900, 1000, 1000, 900),
            (3, 1000, 5, 192),
            (54, 90, 90, 60),
        ] {
            let plan = MemoryPlan::new(Some(plan(limit, false).limit), total * MIB);
            assert_eq!((plan.size, plan.watermark), (size * MIB, watermark * MIB));
        }
    }
}
