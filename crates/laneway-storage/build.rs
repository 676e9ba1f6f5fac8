//! Stops a build for an unsupported system with one sentence. The compiler would bury it under errors about
//! missing calls.

use std::env;
use std::io::{self, Write};

fn main() -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-changed=build.rs")?;
    if !matches!(env::var("CARGO_CFG_TARGET_OS").as_deref(), Ok("linux" | "macos")) {
        writeln!(
            cargo,
            "cargo::error=The Laneway broker runs only on Linux and macOS, so build it in WSL 2 or a Linux container."
        )?;
    }
    Ok(())
}
