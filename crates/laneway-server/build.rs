//! Links the functions that a node runs next to each other. See `docs/adr/2026-12-29-link-order.md`.

use std::env;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

/// `cargo xtask link-order` writes it.
const ORDER_FILE: &str = "link-order.txt";

fn main() -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-changed={ORDER_FILE}")?;
    let order = Path::new(&variable("CARGO_MANIFEST_DIR")).join(ORDER_FILE);
    let arguments = [
        format!("-Wl,--symbol-ordering-file={}", order.display()),
        "-Wl,--no-warn-symbol-ordering".to_owned(),
    ];
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    // A profile gives the linker an order of its own.
    if variable("PROFILE") == "release" && !flags.contains("profile-use") && links_with(&flags, &arguments) {
        for argument in arguments {
            writeln!(cargo, "cargo::rustc-link-arg-bins={argument}")?;
        }
    }
    Ok(())
}

/// Whether an empty program links with `arguments`. LLD accepts them, and most other linkers do not.
fn links_with(flags: &str, arguments: &[String]) -> bool {
    let out = variable("OUT_DIR");
    let source = Path::new(&out).join("probe.rs");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(&source).arg("--out-dir").arg(&out);
    rustc.arg("--target").arg(variable("TARGET"));
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(arguments.iter().map(|argument| format!("-Clink-arg={argument}")));
    std::fs::write(&source, "fn main() {}").is_ok() && rustc.output().is_ok_and(|done| done.status.success())
}

fn variable(name: &str) -> OsString {
    env::var_os(name).unwrap_or_default()
}
