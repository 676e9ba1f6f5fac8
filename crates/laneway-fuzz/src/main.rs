//! The libFuzzer entry point. `cargo xtask fuzz` names the target in `FUZZ_TARGET` and the working corpus in
//! `FUZZ_CORPUS`.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, fs};

use laneway_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("FUZZ_TARGET names a target")
});

fn seed_corpus() {
    let corpus = PathBuf::from(env::var_os("FUZZ_CORPUS").expect("FUZZ_CORPUS is set"));
    for seed in TARGET.seeds() {
        let name = seed.file_name().expect("a seed is a file");
        fs::copy(&seed, corpus.join(name)).expect("the working corpus is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: seed_corpus(), |input: &[u8]| TARGET.run(input));
