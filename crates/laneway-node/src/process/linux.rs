//! The usage of this process on Linux, from `/proc`.

/// Clock ticks per second in `/proc/self/stat`: fixed at 100 on every Linux that has this interface.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory in bytes; 0 where it cannot be read.
pub(crate) fn memory_bytes() -> u64 {
    status_bytes("VmRSS:")
}

/// The resident memory that no file backs, and that the system therefore cannot drop.
pub fn anonymous_bytes() -> u64 {
    status_bytes("RssAnon:")
}

fn status_bytes(field: &str) -> u64 {
    let Ok(text) = std::fs::read_to_string("/proc/self/status") else {
        return 0;
    };
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// User and system CPU seconds; zeros where they cannot be read.
pub(crate) fn cpu_seconds() -> (f64, f64) {
    let Ok(text) = std::fs::read_to_string("/proc/self/stat") else {
        return (0.0, 0.0);
    };
    // The command in parentheses may hold spaces; user and system time are fields 14 and 15.
    let Some((_, rest)) = text.rsplit_once(')') else {
        return (0.0, 0.0);
    };
    let mut fields = rest
        .split_whitespace()
        .skip(11)
        .map(|field| field.parse::<f64>().unwrap_or(0.0));
    let user = fields.next().unwrap_or(0.0);
    let system = fields.next().unwrap_or(0.0);
    (user / TICKS_PER_SECOND, system / TICKS_PER_SECOND)
}
