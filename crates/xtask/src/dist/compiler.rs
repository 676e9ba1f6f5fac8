//! How the broker is compiled: for this machine alone, or so that it also runs on older systems.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::platform::{self, GLIBC_MINOR, MACOS_VERSION, Os, Platform};
use super::python::Tools;
use crate::repo::{self, command};

pub(super) struct Compiler {
    triple: String,
    /// The path of `cargo-zigbuild`, which compiles C and links with zig, against an old glibc.
    zigbuild: Option<PathBuf>,
}

impl Compiler {
    /// Uses this machine's linker and C library.
    pub(super) fn host() -> Result<Self> {
        Ok(Self {
            triple: platform::host_triple()?,
            zigbuild: None,
        })
    }

    /// Builds for the oldest system that the packages support.
    pub(super) fn portable(platform: Platform, tools: &Tools) -> Result<Self> {
        let zigbuild = (platform.os == Os::Linux).then(|| tools.zigbuild()).transpose()?;
        if let Some(zigbuild) = &zigbuild {
            let zig = command(zigbuild)
                .args(["zig", "cc", "--", "--version"])
                .output()?;
            ensure!(
                zig.status.success(),
                "the Linux binary is linked with zig so that it runs on glibc 2.{GLIBC_MINOR}, \
                 so install zig 0.15 and put it on the PATH"
            );
        }
        Ok(Self {
            triple: platform.triple.to_owned(),
            zigbuild,
        })
    }

    pub(super) fn uses_zig(&self) -> bool {
        self.zigbuild.is_some()
    }

    /// A release build of the broker which writes [`Self::binary`]. Further arguments go to rustc, for
    /// the binary alone.
    pub(super) fn cargo(&self) -> Command {
        let mut cargo = self.zigbuild.as_ref().map_or_else(repo::cargo, command);
        // Selecting only this package keeps out the features that tests need.
        cargo.args(["rustc", "--release", "--locked", "--package", "laneway-server"]);
        // Naming the target keeps RUSTFLAGS away from build scripts and macros, whose counts would join a
        // profile.
        cargo.arg("--target");
        if self.uses_zig() {
            cargo.arg(format!("{}.2.{GLIBC_MINOR}", self.triple));
        } else {
            cargo.arg(&self.triple);
            cargo.env("MACOSX_DEPLOYMENT_TARGET", MACOS_VERSION);
        }
        cargo.args(["--bin", "laneway", "--"]);
        // When asked to strip debug information, zig also strips the symbols that backtraces need. The
        // profile's `strip` would not do, because cargo resets it for a package with settings of its own.
        cargo.args(self.uses_zig().then_some("-Cstrip=none"));
        cargo
    }

    pub(super) fn binary(&self) -> PathBuf {
        repo::target_dir().join(&self.triple).join("release/laneway")
    }
}

/// Copies a binary without its debug information. Unlike the system's `strip`, Rust's tool reads those of
/// every processor.
pub(super) fn strip_debug(from: &Path, to: &Path, keeps_symbols: bool) -> Result<()> {
    let sysroot = repo::output(command("rustc").args(["--print", "sysroot"]))?;
    let mut objcopy = command(toolchain_tool("rust-objcopy")?);
    // The tool does not find its LLVM library by itself.
    for variable in ["LD_LIBRARY_PATH", "DYLD_FALLBACK_LIBRARY_PATH"] {
        objcopy.env(variable, Path::new(sysroot.trim()).join("lib"));
    }
    objcopy.arg(if keeps_symbols {
        "--strip-debug"
    } else {
        "--strip-all"
    });
    repo::run(objcopy.args([from, to]))
}

/// Where the Rust toolchain keeps one of its LLVM tools.
pub(super) fn toolchain_tool(name: &str) -> Result<PathBuf> {
    let libraries = repo::output(command("rustc").args(["--print", "target-libdir"]))?;
    Ok(Path::new(libraries.trim()).with_file_name("bin").join(name))
}
