//! The system's limits on macOS, from `sysctl`.

use sysctl::{Ctl, Sysctl};

/// What else to do about a low open file limit, besides raising the process's own.
pub(crate) const OPEN_FILES_HINT: Option<&str> = Some("macOS also caps it at sysctl kern.maxfilesperproc");

/// The machine's memory.
pub(crate) fn memory_bytes() -> Option<u64> {
    read("hw.memsize")
}

/// The kernel's cap on a process's open files. The hard limit is usually "unlimited", but a soft limit above
/// this cap is rejected or has no effect, depending on the version of macOS.
pub(crate) fn open_files_max() -> Option<u64> {
    read("kern.maxfilesperproc")
}

fn read(name: &str) -> Option<u64> {
    Ctl::new(name).ok()?.value_string().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read() {
        assert!(memory_bytes() >= Some(1 << 30));
        assert!(open_files_max() >= Some(256));
        assert_eq!(read("laneway.unknown"), None);
    }
}
