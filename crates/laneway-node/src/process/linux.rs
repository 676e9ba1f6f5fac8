//! The usage of this process on Linux, from `/proc`.

/// Clock ticks per second in `/proc/self/stat`: fixed at 100 on every Linux that has this interface.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory in bytes; 0 where it cannot be read.
pub(crate) fn memory_bytes() -> u64 {
    field_bytes(&status(), "VmRSS:").unwrap_or(0)
}

/// The resident memory that no file backs, and that the system therefore cannot drop; 0 where it cannot be
/// read.
pub fn anonymous_bytes() -> u64 {
    anonymous_bytes_in(&status()).unwrap_or(0)
}

/// gVisor reports only the whole resident size, which includes the program.
fn anonymous_bytes_in(status: &str) -> Option<u64> {
    field_bytes(status, "RssAnon:").or_else(|| field_bytes(status, "VmRSS:"))
}

fn status() -> String {
    std::fs::read_to_string("/proc/self/status").unwrap_or_default()
}

fn field_bytes(status: &str, field: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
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

#[cfg(test)]
mod tests {
    #[test]
    fn resident_size_stands_in_for_anonymous_memory() {
        for (status, expected) in [
            ("VmRSS:\t   8 kB\nRssAnon:\t   2 kB\n", Some(2048)),
            ("VmSize:\t99 kB\nVmRSS:\t8 kB\nVmData:\t50 kB\n", Some(8192)),
            ("", None),
        ] {
            assert_eq!(super::anonymous_bytes_in(status), expected, "{status}");
        }
    }
}
