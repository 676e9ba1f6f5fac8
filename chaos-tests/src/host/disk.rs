//! The file system of a made host, in a file: it can lose its power, fill up, or turn read-only.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::run;
use super::tools::{IOCTL_PROGRAMS, has_program};

/// Size of each file system; its file takes only what is written.
const BYTES: u64 = 2 << 30;

/// Longest wait until a file system without users can be taken down.
const UNMOUNT_MAX: Duration = Duration::from_secs(10);

/// Between two attempts.
const POLL: Duration = Duration::from_millis(20);

/// The file that fills a disk.
const FILLER: &str = "filler";

/// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`.
const SHUTDOWN: &str = "0x8004587d";

/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: what was not synced is gone, the journal's last transaction too.
const NO_LOG_FLUSH: u32 = 2;

/// One file system.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    mounted_at: PathBuf,
}

/// Thaws a file system when it is dropped. Until then, a process that writes to it cannot be killed.
#[derive(Debug)]
pub(crate) struct Frozen(String);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _swept_later = run("fsfreeze", &["--unfreeze", &self.0]);
    }
}

impl Disk {
    /// Makes and mounts one in `dir`.
    pub(super) fn make(dir: &Path, name: &str) -> anyhow::Result<Self> {
        let disk = Self {
            image: dir.join(format!("{name}.img")),
            mounted_at: dir.join(format!("{name}-disk")),
        };
        File::create(&disk.image)?.set_len(BYTES)?;
        fs::create_dir_all(&disk.mounted_at)?;
        let image = disk.image.display().to_string();
        let options = [
            "-q",
            "-F",
            "-m",
            "0",
            "-J",
            "size=16",
            "-E",
            "lazy_itable_init=1,nodiscard",
        ];
        run("mkfs.ext4", &[&options[..], &[&image]].concat())?;
        disk.mount()?;
        Ok(disk)
    }

    /// The node's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.mounted_at.join("data")
    }

    fn mount(&self) -> anyhow::Result<()> {
        let (image, at) = (
            self.image.display().to_string(),
            self.mounted_at.display().to_string(),
        );
        run("mount", &["-o", "loop", &image, &at])?;
        Ok(())
    }

    /// The moment at which the power goes: nothing that is not synced by now is kept. Whoever uses the disk
    /// gets errors from now on; [`Self::power_on`] must follow once nobody does.
    pub(crate) fn power_off(&self) -> anyhow::Result<()> {
        let at = self.mounted_at.display().to_string();
        let program = IOCTL_PROGRAMS.iter().find(|name| has_program(name));
        match program.copied() {
            Some("perl") => {
                let code = format!(
                    "open(my $d, '<', $ARGV[0]) or die $!; my $f = pack('L', {NO_LOG_FLUSH}); ioctl($d, {SHUTDOWN}, $f) or die $!;"
                );
                run("perl", &["-e", &code, &at])
            }
            Some("python3") => {
                let code = format!(
                    "import fcntl,os,struct,sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), {SHUTDOWN}, struct.pack('I', {NO_LOG_FLUSH}))"
                );
                run("python3", &["-c", &code, &at])
            }
            // Without -f it does not flush the log.
            Some(xfs_io) => run(xfs_io, &["-x", "-c", "shutdown", &at]),
            None => bail!("no program that can cut the power of a disk"),
        }?;
        Ok(())
    }

    /// Takes the file system down and up again: its journal is replayed.
    pub(crate) fn power_on(&self) -> anyhow::Result<()> {
        self.unmount()?;
        self.mount()
    }

    fn unmount(&self) -> anyhow::Result<()> {
        let at = self.mounted_at.display().to_string();
        let started = Instant::now();
        while let Err(error) = run("umount", &[&at]) {
            if started.elapsed() > UNMOUNT_MAX {
                return Err(error);
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Shows that a loss of power keeps what was synced and loses what was not. Nobody may use the disk.
    pub(super) fn prove_power_loss(&self) -> anyhow::Result<()> {
        let (synced, unsynced) = (self.mounted_at.join("synced"), self.mounted_at.join("unsynced"));
        let mut file = File::create(&synced)?;
        file.write_all(b"kept")?;
        file.sync_all()?;
        File::open(&self.mounted_at)?.sync_all()?;
        File::create(&unsynced)?.write_all(b"lost")?;
        drop(file);
        self.power_off()?;
        self.power_on()?;
        ensure!(
            fs::read(&synced).is_ok_and(|bytes| bytes == b"kept"),
            "what was synced before a loss of power is gone: this kernel's ext4 cannot be used"
        );
        ensure!(
            !unsynced.exists(),
            "what was not synced before a loss of power is still there: this kernel's ext4 does not lose it"
        );
        fs::remove_file(&synced)?;
        Ok(())
    }

    /// Makes every write hang.
    pub(crate) fn freeze(&self) -> anyhow::Result<Frozen> {
        let at = self.mounted_at.display().to_string();
        // Otherwise this would freeze the machine's own file system.
        ensure!(
            fs::metadata(&at)?.dev() != fs::metadata(self.mounted_at.join(".."))?.dev(),
            "{at} is not mounted"
        );
        run("fsfreeze", &["--freeze", &at])?;
        Ok(Frozen(at))
    }

    /// Takes all free space but so many bytes.
    pub(crate) fn fill(&self, bytes_left: u64) -> anyhow::Result<()> {
        const PART: u64 = 64 << 20;
        const PART_MIN: u64 = 64 << 10;
        let file = File::create(self.mounted_at.join(FILLER))?;
        let (mut length, mut part) = (0, PART);
        while part >= PART_MIN {
            let free = self.free_bytes()?.saturating_sub(bytes_left);
            let taken = free >= part && fallocate(&file, FallocateFlags::empty(), length, part).is_ok();
            if taken {
                length += part;
            } else {
                part /= 2;
            }
        }
        file.sync_all().or_else(|error| match bytes_left {
            0 => Ok(()),
            _ => Err(error),
        })?;
        Ok(())
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        let all = statvfs(&self.mounted_at)?;
        Ok(all.f_bavail * all.f_frsize)
    }

    /// Gives the space back.
    pub(crate) fn free(&self) -> anyhow::Result<()> {
        let filler = self.mounted_at.join(FILLER);
        if filler.exists() {
            fs::remove_file(&filler).with_context(|| filler.display().to_string())?;
        }
        Ok(())
    }

    /// The kernel gives the file system up and lets nobody write any more, as after an error of the disk.
    /// [`Self::power_on`] ends it.
    pub(crate) fn turn_read_only(&self) -> anyhow::Result<()> {
        let at = self.mounted_at.display().to_string();
        run("mount", &["-o", "remount,abort", &at])?;
        Ok(())
    }
}
