//! Makes the random numbers of a test follow from `LANEWAY_TEST_SEED`. Link it with `use test_seed as _`.
//!
//! `rand` and hash maps seed themselves through the C library's `getrandom`, once in each thread. This crate
//! replaces that function, so it also reaches the nodes that run on the test's thread.

#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static DRAWS: Cell<u64> = const { Cell::new(0) };
}

/// Threads that a test starts can have equal names, and must not get equal numbers.
static SHARED_DRAWS: AtomicU64 = AtomicU64::new(0);

fn next_word() -> u64 {
    let seed = std::env::var("LANEWAY_TEST_SEED").unwrap_or_else(|_| "1".to_owned());
    let thread = std::thread::current();
    // The harness names a test's thread after the test's path.
    let test = thread.name().filter(|name| name.contains("::"));
    let draw = match test {
        Some(_) => DRAWS.replace(DRAWS.get() + 1),
        None => SHARED_DRAWS.fetch_add(1, Ordering::Relaxed),
    };
    if test.is_some() && draw == 0 {
        // The harness shows this only if the test fails.
        eprintln!("LANEWAY_TEST_SEED={seed}");
    }
    BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, test, draw))
}

#[allow(unsafe_code, reason = "it replaces a C function, and is never shipped")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, bytes: usize, _flags: u32) -> isize {
    let random = std::iter::repeat_with(next_word).flat_map(u64::to_le_bytes);
    for (at, byte) in (0..bytes).zip(random) {
        // SAFETY: the caller gives a buffer of `bytes` bytes.
        unsafe { buffer.add(at).write(byte) };
    }
    bytes.cast_signed()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_runs_of_one_test_draw_equal_numbers() {
        let draw = |name: &str| {
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(rand::random::<u128>).unwrap().join().unwrap()
        };
        assert_eq!(draw("tests::a"), draw("tests::a"));
        assert_ne!(draw("tests::a"), draw("tests::b"));
        assert_ne!(draw("worker"), draw("worker"));
    }
}
