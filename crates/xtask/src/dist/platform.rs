//! The platforms that have packages, and their names in each kind of package.

use anyhow::{Context, Result, ensure};

use crate::repo::{self, command};

const PLATFORMS: [Platform; 4] = [
    Platform::new("x86_64-unknown-linux-gnu", Os::Linux, X86_64),
    Platform::new("aarch64-unknown-linux-gnu", Os::Linux, ARM64),
    Platform::new("x86_64-apple-darwin", Os::Mac, X86_64),
    Platform::new("aarch64-apple-darwin", Os::Mac, ARM64),
];

const X86_64: Cpu = Cpu {
    rust: "x86_64",
    mac: "x86_64",
    debian: "amd64",
    npm: "x64",
};

const ARM64: Cpu = Cpu {
    rust: "aarch64",
    mac: "arm64",
    debian: "arm64",
    npm: "arm64",
};

/// The packaged Linux binary runs with glibc 2.28 and later.
pub(super) const GLIBC_MINOR: u32 = 28;

/// The oldest macOS that the packaged binary runs on.
pub(super) const MACOS_VERSION: &str = "11.0";

#[derive(Clone, Copy)]
pub(super) struct Platform {
    pub(super) triple: &'static str,
    pub(super) os: Os,
    pub(super) cpu: Cpu,
    /// Whether this machine can run the binary.
    pub(super) native: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Os {
    Linux,
    Mac,
}

/// What each system calls a processor.
#[derive(Clone, Copy)]
pub(super) struct Cpu {
    pub(super) rust: &'static str,
    pub(super) mac: &'static str,
    pub(super) debian: &'static str,
    pub(super) npm: &'static str,
}

impl Platform {
    const fn new(triple: &'static str, os: Os, cpu: Cpu) -> Self {
        Self {
            triple,
            os,
            cpu,
            native: true,
        }
    }

    /// The platform of `target`, or else this machine's.
    pub(super) fn choose(target: Option<&str>) -> Result<Self> {
        let host = host_triple()?;
        let triple = target.unwrap_or(&host);
        let platform = PLATFORMS.into_iter().find(|known| known.triple == triple);
        let platform = platform.with_context(|| {
            let known = PLATFORMS.map(|known| known.triple).join(", ");
            format!("there are no packages for {triple}, so pass one of these as --target: {known}")
        })?;
        ensure!(
            (platform.os == Os::Mac) == cfg!(target_os = "macos"),
            "the packages for {triple} need the tools of that operating system, so run `dist` there"
        );
        Ok(Self {
            native: triple == host,
            ..platform
        })
    }

    /// As in the archive's name.
    pub(super) fn name(self) -> String {
        match self.os {
            Os::Linux => format!("linux-{}", self.cpu.rust),
            Os::Mac => format!("macos-{}", self.cpu.rust),
        }
    }
}

pub(super) fn host_triple() -> Result<String> {
    let triple = repo::output(command("rustc").args(["--print", "host-tuple"]))?;
    Ok(triple.trim().to_owned())
}
