//! CPU time, memory and disk writes, from Linux's `/proc`.

use anyhow::{Context, Result, ensure};

/// `USER_HZ`, the unit of CPU time in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// What some processes have used since they started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// User and system time.
    pub cpu_seconds: f64,
    /// Bytes sent to disks.
    pub written_bytes: u64,
    /// Resident bytes now.
    pub rss_bytes: u64,
    /// The sum of each process's highest resident bytes.
    pub rss_bytes_peak: u64,
    /// Private writable memory, resident or not. `ulimit -d` limits it.
    pub data_bytes: u64,
}

impl Usage {
    /// Sums over the processes. Fails if one has exited, and on other systems than Linux.
    pub fn of(pids: impl IntoIterator<Item = u32>) -> Result<Self> {
        ensure!(cfg!(target_os = "linux"), "measuring processes needs Linux");
        let mut sum = Self::default();
        for pid in pids {
            sum.add(pid)
                .with_context(|| format!("cannot read the usage of process {pid}; it may have exited"))?;
        }
        Ok(sum)
    }

    /// One process's `cpu_seconds` alone, which is cheap enough to poll.
    pub fn cpu_seconds_of(pid: u32) -> Result<f64> {
        let path = format!("/proc/{pid}/stat");
        let ticks = std::fs::read_to_string(&path)
            .ok()
            .and_then(|stat| cpu_ticks(&stat));
        Ok(ticks.with_context(|| format!("cannot read {path}"))? / TICKS_PER_SECOND)
    }

    fn add(&mut self, pid: u32) -> Option<()> {
        let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let status = read("status")?;
        self.cpu_seconds += cpu_ticks(&read("stat")?)? / TICKS_PER_SECOND;
        self.written_bytes += field(&read("io")?, "write_bytes:")?;
        self.rss_bytes += field(&status, "VmRSS:")? * 1024;
        self.rss_bytes_peak += field(&status, "VmHWM:")? * 1024;
        self.data_bytes += field(&status, "VmData:")? * 1024;
        Some(())
    }
}

/// Fields 14 and 15 of `/proc/PID/stat`. They are counted from the end of the name, which may hold spaces.
fn cpu_ticks(stat: &str) -> Option<f64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    Some(fields.next()?.parse::<f64>().ok()? + fields.next()?.parse::<f64>().ok()?)
}

fn field(text: &str, key: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(key))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn cpu_and_memory_are_read_from_proc() {
        let stat = "42 (a ) b) S 1 42 42 0 -1 4194560 100 0 0 0 250 150 0 0 20 0 8 0 1 1 1";
        assert_eq!(cpu_ticks(stat), Some(400.0));
        assert_eq!(cpu_ticks("nothing"), None);
        assert_eq!(field("Name:\tx\nVmRSS:\t  2048 kB\n", "VmRSS:"), Some(2048));
        let own = Usage::of([std::process::id()]).unwrap();
        assert!(
            own.rss_bytes > 0 && own.rss_bytes.is_multiple_of(1024) && own.rss_bytes_peak >= own.rss_bytes
        );
    }
}
