//! How much a random search, a crash loop or a flood does.

/// The environment variable that selects the full sizes. The release check sets it.
pub const FULL_TESTS: &str = "FULL_TESTS";

/// Returns `few` in a plain `cargo test`, whose build is not optimized, and `full` with [`FULL_TESTS`].
pub fn cases<T>(few: T, full: T) -> T {
    std::env::var_os(FULL_TESTS).map_or(few, |_| full)
}
