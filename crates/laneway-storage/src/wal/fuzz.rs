//! The fuzzer's entry point to the code that parses and replays WAL segments at startup.

use super::reader::scan_segment;
use super::replay::Replay;
use super::window::Window;

/// Small, so that short inputs cross windows.
const WINDOW_BYTES: usize = 200;

/// Scans and replays arbitrary bytes as a segment. Only for `cargo xtask fuzz` and tests.
///
/// Returns the number of valid records. Never panics, and uses memory in proportion to `bytes`.
pub fn fuzz_segment(bytes: &[u8]) -> usize {
    let mut replay = Replay::default();
    let mut records = 0;
    let scan = scan_segment(
        &mut Window::of_slice(bytes, WINDOW_BYTES),
        |window, record, body| {
            records += 1;
            replay.apply(window, record, body, 0)
        },
    );
    if scan.is_ok() {
        let _ = replay.check();
    }
    records
}
