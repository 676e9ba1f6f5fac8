//! Chooses the default of `memory_bytes_max`, and shrinks the default sizes of caches and buffers to match.

use laneway_http::HttpConfig;
use laneway_node::internal::{NodeConfig, runtime};
use laneway_node::{Node, NodeLimits, NodeSettings, PARTITIONS_DEFAULT, StorageOptions};
use rustix::process::{Resource, getrlimit};

use crate::config::Setup;

/// Estimated memory of one dedup row, payload location or leased message.
const ROW_BYTES: u64 = 64;

/// Fewer dedup rows would fill up between two checkpoints.
const DEDUP_ROWS_MIN: u64 = 200_000;

/// The memory account's share of the process, in fifths. Caches take up to a quarter, and the program and the
/// allocator the rest.
const ACCOUNT_FIFTHS: u64 = 3;

/// A small account does not make the program smaller, so its watermark is still this high.
const WATERMARK_BYTES_MIN: u64 = 192 << 20;

/// Room for the copies that large responses make and the freed pages that threads still hold. They depend on
/// the size of messages, so they do not shrink with the node.
const MARGIN_BYTES: u64 = 48 << 20;

/// Starts to measure the process and to return its free memory.
pub(crate) fn watch(node: &Node, http: &HttpConfig) {
    let watermark = watermark(node.memory().total_bytes(), planned_bytes(http));
    tokio::spawn(runtime::sample_memory(node.memory().clone(), watermark));
    tokio::spawn(runtime::release_memory_after_loads());
}

/// Two thirds of the node's size, and never less than the account's total.
fn watermark(total: u64, available: Option<u64>) -> u64 {
    let wanted = total.saturating_add(total / 9).max(WATERMARK_BYTES_MIN);
    available.map_or(wanted, |available| wanted.min(available / 3 * 2).max(total))
}

/// The process's limit less the margin. A margin lowers what a node stores, so it takes `process_bytes_max`.
fn planned_bytes(http: &HttpConfig) -> Option<u64> {
    let margin = if http.is_size_configured { MARGIN_BYTES } else { 0 };
    http.process_bytes_max.map(|limit| limit - margin.min(limit / 4))
}

pub(crate) fn fit_defaults(setup: &mut Setup) {
    setup.http.process_bytes_max = available_bytes(setup.http.process_bytes_max);
    let available = planned_bytes(&setup.http);
    let Some(limit) = fit_account(&mut setup.node.settings, available) else {
        return;
    };
    let (total, caches) = (
        setup.node.settings.memory_bytes_max,
        chosen_cache_bytes(&setup.node),
    );
    if available.is_some_and(|available| total <= available && caches > available - total) {
        tracing::warn!(
            memory_bytes_max = total,
            caches,
            available,
            "memory_bytes_max and the configured caches together exceed the memory that this process may use"
        );
    }
    fit_node(&mut setup.node, limit);
    // The largest request and the largest response must still fit.
    let http = &mut setup.http;
    let (body, pop) = (http.body_bytes_max as u64, setup.node.limits.pop_bytes_max);
    let bytes = (limit / 8).max(body.max(pop).saturating_mul(2));
    shrink(
        &mut http.bodies_bytes_max,
        HttpConfig::default().bodies_bytes_max,
        bytes,
    );
    shrink(
        &mut http.responses_bytes_max,
        HttpConfig::default().responses_bytes_max,
        bytes,
    );
    if let Some(tyo) = &mut setup.tyo {
        let default = laneway_tyo::Options::default().buffers_bytes_max;
        shrink(&mut tyo.options.buffers_bytes_max, default, limit / 8);
    }
    tracing::debug!(limit, "sized caches from the memory limit");
}

/// Sets the account's total unless the operator has. Returns the size of the process that goes with it.
fn fit_account(settings: &mut NodeSettings, available: Option<u64>) -> Option<u64> {
    let total = settings.memory_bytes_max;
    if total == NodeSettings::default().memory_bytes_max {
        settings.memory_bytes_max = available? / 5 * ACCOUNT_FIFTHS;
        return available;
    }
    if let Some(available) = available.filter(|available| *available < total) {
        tracing::warn!(
            memory_bytes_max = total,
            available,
            "memory_bytes_max exceeds the memory that this process may use, so it protects nothing"
        );
    }
    let process = (total / ACCOUNT_FIFTHS).saturating_mul(5);
    Some(available.map_or(process, |available| available.min(process)))
}

/// The lowest of the setting, the machine's memory, the container's limit and the process's resource limits.
fn available_bytes(configured: Option<u64>) -> Option<u64> {
    let limits = [
        configured,
        crate::platform::memory_bytes(),
        getrlimit(Resource::Data).current,
        getrlimit(Resource::As).current,
    ];
    limits.into_iter().flatten().min()
}

/// What the caches that the operator has sized may take together.
fn chosen_cache_bytes(node: &NodeConfig) -> u64 {
    let sizes = |storage: &StorageOptions, limits: &NodeLimits| {
        [
            storage.tail_cache_bytes,
            ROW_BYTES.saturating_mul(storage.runs_in_memory_max as u64),
            ROW_BYTES.saturating_mul(storage.dedup_rows_in_memory_max),
            ROW_BYTES * u64::from(limits.span_cache_messages_max),
        ]
    };
    let defaults = sizes(&StorageOptions::default(), &NodeLimits::default());
    let all = sizes(&node.storage, &node.limits).into_iter().zip(defaults);
    let chosen = all.filter_map(|(bytes, default)| (bytes != default).then_some(bytes));
    chosen
        .fold(0, u64::saturating_add)
        .saturating_mul(node.partitions.into())
}

/// Gives each cache a sixteenth of `limit`, divided among the partitions.
fn fit_node(node: &mut NodeConfig, limit: u64) {
    let bytes = limit / 16 / u64::from(node.partitions.max(PARTITIONS_DEFAULT));
    let rows = bytes / ROW_BYTES;
    let (storage, default) = (&mut node.storage, StorageOptions::default());
    shrink(&mut storage.tail_cache_bytes, default.tail_cache_bytes, bytes);
    shrink(&mut storage.runs_in_memory_max, default.runs_in_memory_max, rows);
    shrink(
        &mut storage.dedup_rows_in_memory_max,
        default.dedup_rows_in_memory_max,
        rows.max(DEDUP_ROWS_MIN),
    );
    shrink(
        &mut node.limits.span_cache_messages_max,
        NodeLimits::default().span_cache_messages_max,
        rows,
    );
}

/// Lowers a setting to `max`, unless the operator has changed it.
fn shrink<T: Copy + Ord + TryFrom<u64>>(setting: &mut T, default: T, max: u64) {
    if *setting == default
        && let Ok(max) = T::try_from(max)
    {
        *setting = default.min(max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

    /// Notices if a newer mimalloc no longer collects before it fails an allocation.
    #[test]
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    fn pages_that_another_thread_freed_are_released() {
        use std::os::unix::fs::FileExt;

        const PAGE: usize = 4096;
        // Some sandboxes do not offer this file.
        let Ok(pagemap) = std::fs::File::open("/proc/self/pagemap") else {
            return;
        };
        let is_resident = |address: &&usize| {
            let mut entry = [0; 8];
            pagemap
                .read_exact_at(&mut entry, (**address / PAGE * 8) as u64)
                .unwrap();
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        // Only one thread at a time returns pages, and it may be that of another test.
        let is_released = |_| {
            let blocks = vec![vec![1_u8; PAGE]; 32_768];
            let addresses: Vec<_> = blocks.iter().map(|block| block.as_ptr().addr()).collect();
            let is_mostly_resident = || addresses.iter().filter(is_resident).count() > addresses.len() / 2;
            std::thread::spawn(move || drop(blocks)).join().unwrap();
            let was_kept = is_mostly_resident();
            laneway_node::internal::release_free_pages();
            was_kept && !is_mostly_resident()
        };
        assert!((0..10).any(is_released));
    }

    #[test]
    fn the_account_and_the_caches_follow_from_one_figure() {
        let unset = NodeSettings::default().memory_bytes_max;
        for (chosen, available, total, process) in [
            (unset, Some(1000), 600, Some(1000)),
            (unset, None, unset, None),
            (300, Some(1000), 300, Some(500)),
            (300, None, 300, Some(500)),
            (900, Some(1000), 900, Some(1000)),
        ] {
            let mut settings = NodeSettings::default();
            settings.memory_bytes_max = chosen;
            assert_eq!(fit_account(&mut settings, available), process);
            assert_eq!(settings.memory_bytes_max, total);
        }
    }

    #[test]
    fn only_a_configured_size_keeps_a_margin() {
        for (limit, is_size_configured, expected) in [
            (256, false, 256),
            (256, true, 208),
            (1024, true, 976),
            (64, true, 48),
        ] {
            let http = HttpConfig {
                process_bytes_max: Some(limit << 20),
                is_size_configured,
                ..HttpConfig::default()
            };
            assert_eq!(planned_bytes(&http), Some(expected << 20));
        }
    }

    #[test]
    fn the_watermark_suits_small_and_generous_totals() {
        for (total, available, expected) in [
            (540, 900, 600),
            (540, 9000, 600),
            (900, 1000, 900),
            (4, 1000, 192),
            (54, 90, 60),
        ] {
            assert_eq!(watermark(total << 20, Some(available << 20)), expected << 20);
        }
    }

    #[test]
    fn defaults_shrink_and_chosen_values_stay() {
        let mut node = NodeConfig::new("data".into());
        node.storage.runs_in_memory_max = 5_000_000;
        assert_eq!(
            chosen_cache_bytes(&node),
            320_000_000 * u64::from(node.partitions)
        );
        fit_node(&mut node, 1 << 40);
        assert_eq!(node.storage.tail_cache_bytes, 8 << 20);
        fit_node(&mut node, 128 << 20);
        assert_eq!(node.storage.tail_cache_bytes, 2 << 20);
        assert_eq!(node.storage.runs_in_memory_max, 5_000_000);
    }
}
