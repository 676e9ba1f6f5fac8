//! Chooses the default of `memory_bytes_max`, and shrinks the default sizes of caches and buffers to match.

use laneway_http::HttpConfig;
use laneway_node::memory::{Class, MemoryPlan, ProcessLimit};
use laneway_node::{Node, NodeConfig, NodeLimits, NodeSettings, PARTITIONS_DEFAULT, StorageOptions, runtime};
use rustix::process::{Resource, getrlimit};

use crate::config::Setup;

/// Estimated memory of one dedup row, payload location or leased message.
const ROW_BYTES: u64 = 64;

/// Fewer dedup rows would fill up between two checkpoints.
const DEDUP_ROWS_MIN: u64 = 200_000;

/// Starts to measure the process and to return its free memory.
pub(crate) fn watch(node: &Node) {
    let watermark = node.memory().plan().watermark;
    tokio::spawn(laneway_node::process::sample_memory(
        node.memory().clone(),
        watermark,
    ));
    tokio::spawn(runtime::release_memory_after_loads());
}

/// The plan as `check-config` prints it.
pub(crate) fn describe(plan: &MemoryPlan) -> String {
    if plan.total == u64::MAX {
        return "memory: no limit\n".to_owned();
    }
    let row = |(name, bytes): (&str, u64)| format!("  {name:<24}{:>10.1} MiB\n", bytes as f64 / 1_048_576.0);
    let margin = plan.limit.bytes - plan.limit.planned_bytes();
    let sum: u64 = plan.parts().iter().map(|(_, bytes)| bytes).sum();
    let mut text = "memory plan:\n".to_owned();
    text.extend(plan.parts().map(row));
    text.extend([("margin", margin), ("sum", sum + margin)].map(row));
    text += "memory limits:\n";
    let limits = [
        ("watermark", plan.watermark),
        ("connections", plan.connections),
        ("waiting readers", plan.readers(0)),
        ("row store", plan.row_store),
        ("each peer connection", plan.peer_window),
    ];
    text.extend(limits.map(row));
    for class in Class::ALL {
        for (name, bytes) in [("floor", plan.floor(class)), ("share", plan.share(class))] {
            text.extend((bytes > 0).then(|| row((&format!("{name} of {class:?}"), bytes))));
        }
    }
    text
}

pub(crate) fn fit_defaults(setup: &mut Setup) {
    let settings = &mut setup.node.settings;
    let configured = settings.process_limit.map(|limit| limit.bytes);
    let is_configured = configured.is_some();
    settings.process_limit = available_bytes(configured).map(|bytes| ProcessLimit { bytes, is_configured });
    // A machine reports somewhat less than its nominal size.
    if let Some((process_bytes_max, limit)) = configured.zip(settings.process_limit)
        && process_bytes_max - limit.bytes > limit.bytes / 4
    {
        tracing::warn!(
            process_bytes_max,
            available = limit.bytes,
            "process_bytes_max exceeds the memory that this process may use, so the node plans with all of that: lower it"
        );
    }
    if settings.memory_bytes_max == NodeSettings::default().memory_bytes_max {
        let Some(limit) = settings.process_limit else {
            return;
        };
        settings.memory_bytes_max = limit.default_total();
    }
    let plan = settings.memory_plan();
    let available = plan.limit.planned_bytes();
    let caches = chosen_cache_bytes(&setup.node);
    if plan.total > available {
        tracing::warn!(
            memory_bytes_max = plan.total,
            available,
            "memory_bytes_max exceeds the memory that this process may use, so it protects nothing"
        );
    } else if caches > available - plan.total {
        tracing::warn!(
            memory_bytes_max = plan.total,
            caches,
            available,
            "memory_bytes_max and the configured caches together exceed the memory that this process may use"
        );
    }
    fit_node(&mut setup.node, plan.cache, plan.row_store);
    // The largest request and the largest response must still fit.
    let http = &mut setup.http;
    let (body, pop) = (http.body_bytes_max as u64, setup.node.limits.pop_bytes_max);
    let bytes = plan.cap.max(body.max(pop).saturating_mul(2));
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
        shrink(&mut tyo.options.buffers_bytes_max, default, plan.cap);
    }
    tracing::debug!(limit = plan.size, "sized caches from the memory limit");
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

/// Gives each cache `cache_bytes`, divided among the partitions. Payload locations share theirs with the row
/// store.
fn fit_node(node: &mut NodeConfig, cache_bytes: u64, row_store_bytes: u64) {
    let partitions = u64::from(node.partitions.max(PARTITIONS_DEFAULT));
    let bytes = cache_bytes / partitions;
    let runs = (cache_bytes - row_store_bytes) / partitions / ROW_BYTES;
    let rows = bytes / ROW_BYTES;
    let (storage, default) = (&mut node.storage, StorageOptions::default());
    shrink(&mut storage.tail_cache_bytes, default.tail_cache_bytes, bytes);
    shrink(&mut storage.runs_in_memory_max, default.runs_in_memory_max, runs);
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
            laneway_node::release_free_pages();
            was_kept && !is_mostly_resident()
        };
        assert!((0..10).any(is_released));
    }

    #[test]
    fn defaults_shrink_and_chosen_values_stay() {
        let mut node = NodeConfig::new("data".into());
        node.storage.runs_in_memory_max = 5_000_000;
        assert_eq!(
            chosen_cache_bytes(&node),
            320_000_000 * u64::from(node.partitions)
        );
        fit_node(&mut node, 1 << 40, 0);
        assert_eq!(node.storage.tail_cache_bytes, 8 << 20);
        fit_node(&mut node, 8 << 20, 0);
        assert_eq!(node.storage.tail_cache_bytes, 2 << 20);
        assert_eq!(node.storage.runs_in_memory_max, 5_000_000);
    }
}
