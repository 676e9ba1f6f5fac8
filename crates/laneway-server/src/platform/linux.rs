//! The system's limits on Linux, from `/proc` and the cgroup files.

use std::path::Path;

/// What else to do about a low open file limit, besides raising the process's own.
pub(crate) const OPEN_FILES_HINT: Option<&str> = None;

/// cgroup v1 reports "no limit" as a number close to 2^63.
const UNLIMITED: u64 = 1 << 60;

/// The lower of the machine's memory and the container's limit.
pub(crate) fn memory_bytes() -> Option<u64> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let limits = [
        machine_bytes(&read("/proc/meminfo")),
        cgroup_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup")),
    ];
    limits.into_iter().flatten().min()
}

/// Linux has no cap on a process's open files below its hard limit.
pub(crate) fn open_files_max() -> Option<u64> {
    None
}

/// `info` is the text of `/proc/meminfo`.
fn machine_bytes(info: &str) -> Option<u64> {
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// The lowest limit of the process's cgroup and its ancestors. `groups` is the text of `/proc/self/cgroup`.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let read = |dir: &Path| {
            let text = std::fs::read_to_string(root.join(controllers).join(dir).join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        };
        Path::new(group.trim_start_matches('/'))
            .ancestors()
            .filter_map(read)
            .min()
    };
    groups
        .lines()
        .filter_map(limit)
        .min()
        .filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/app/memory.max", "max\n"),
            ("pod/memory.max", "1000\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/app/memory.limit_in_bytes", "2000\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (groups, limit) in [
            ("0::/pod/app\n", Some(1000)),
            ("3:cpu:/pod\n2:memory:/app\n", Some(2000)),
            ("2:memory:/\n0::/\n", None),
            ("junk", None),
        ] {
            assert_eq!(cgroup_limit(root.path(), groups), limit, "{groups}");
        }
    }

    #[test]
    fn the_machines_memory_is_read_in_kib() {
        assert_eq!(machine_bytes("MemFree:  1 kB\nMemTotal:    8 kB\n"), Some(8192));
        assert_eq!(machine_bytes(""), None);
    }
}
