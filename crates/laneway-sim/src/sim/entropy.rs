//! The process's only source of randomness.
//!
//! Everything that draws random numbers without being given a generator (the keys of hash maps, `rand`,
//! openraft, tokio) takes its first ones from the C library's `getrandom`. Here that is ours and gives a
//! sequence that the seed fixes. This is why there is one process for each seed. Programs that link this
//! library but start no simulation get the system's randomness.

use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static SEEDED: AtomicBool = AtomicBool::new(false);
static STATE: AtomicU64 = AtomicU64::new(0);

/// From now on everything random follows from `seed`. To be called before anything else.
pub(super) fn seed(seed: u64) {
    SEEDED.store(true, Ordering::Relaxed);
    STATE.store(mix(seed ^ 0x6c61_6e65_7761_7921), Ordering::Relaxed);
}

fn next() -> u64 {
    if !SEEDED.load(Ordering::Relaxed) {
        let mut word = [0; 8];
        if File::open("/dev/urandom")
            .and_then(|mut file| file.read_exact(&mut word))
            .is_ok()
        {
            return u64::from_le_bytes(word);
        }
    }
    mix(STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
}

/// Splitmix64.
fn mix(state: u64) -> u64 {
    let mut mixed = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

/// Takes the place of the C library's function of this name in this process.
#[allow(
    unsafe_code,
    reason = "the one way to make the standard library's hash maps repeat themselves; writes only into the caller's buffer"
)]
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut u8, bytes: usize, _flags: u32) -> isize {
    let mut left = bytes;
    let mut at = buffer;
    while left > 0 {
        let word = next().to_le_bytes();
        let part = left.min(word.len());
        // SAFETY: the caller gives a buffer of `bytes` bytes, of which `left` are still to be written from
        // `at` on.
        unsafe {
            std::ptr::copy_nonoverlapping(word.as_ptr(), at, part);
            at = at.add(part);
        }
        left -= part;
    }
    isize::try_from(bytes).unwrap_or(isize::MAX)
}
