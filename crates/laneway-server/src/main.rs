//! The `laneway` binary.

use std::io::Write;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use clap::Parser;
use laneway_server::cli::Cli;
use laneway_server::ctl;
use mimalloc::MiMalloc;

/// Requests make many small allocations that other threads free; the C library's allocator took a fifth of
/// the processor.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    disable_huge_pages();
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(mut error) => {
            laneway_server::cli::add_hint(&mut error);
            report(ctl::usage_error_line(&error).unwrap_or_else(|| error.exit()));
            return ExitCode::from(2);
        }
    };
    match laneway_server::cli::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(ctl::error_line(&error));
            ctl::exit_code(&error).into()
        }
    }
}

/// With transparent huge pages set to `always`, each thread's heap takes at least 2 MiB. mimalloc's `no_thp`
/// only stops asking for them.
#[cfg(target_os = "linux")]
fn disable_huge_pages() {
    // mimalloc has already acted on this variable.
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        // A sandbox may lack the call.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
}

/// A failed node must exit, so that it is restarted, even if standard error is closed or nobody reads it.
fn report(line: String) {
    let (written, wait) = mpsc::channel();
    std::thread::spawn(move || written.send(writeln!(std::io::stderr(), "{line}")));
    let _ = wait.recv_timeout(REPORT_TIMEOUT);
}
