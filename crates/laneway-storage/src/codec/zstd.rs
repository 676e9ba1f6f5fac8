//! zstd for short inputs. A context costs more to create than a batch to compress, so a few are kept.

use bytes::BufMut;
use parking_lot::Mutex;
use zstd::zstd_safe::{CCtx, DCtx, MAGIC_SKIPPABLE_START, compress_bound};

/// The fastest level that also codes single bytes, which ids and numbers need.
const LEVEL: i32 = 1;

/// Longest input of [`compress`]. It bounds a context's memory, and the work to read one message of a batch.
pub const COMPRESSED_INPUT_BYTES_MAX: usize = 64 << 10;

/// Shorter input saves too little.
const INPUT_BYTES_MIN: usize = 1 << 10;

/// A level that only looks for repeats.
const SAMPLE_LEVEL: i32 = -1;

/// Enough for two messages of a few kilobytes, which may repeat each other.
const SAMPLE_BYTES: usize = 8 << 10;

const IDLE_CONTEXTS_MAX: usize = 4;

static COMPRESSORS: Mutex<Vec<CCtx<'static>>> = Mutex::new(Vec::new());
static DECOMPRESSORS: Mutex<Vec<DCtx<'static>>> = Mutex::new(Vec::new());

fn with_context<C, T>(idle: &Mutex<Vec<C>>, create: fn() -> C, work: impl FnOnce(&mut C) -> T) -> T {
    let context = idle.lock().pop();
    let mut context = context.unwrap_or_else(create);
    let output = work(&mut context);
    let mut idle = idle.lock();
    if idle.len() < IDLE_CONTEXTS_MAX {
        idle.push(context);
    }
    output
}

/// One zstd frame. `None` if `plain` is too short or too long, or would shrink by less than an eighth.
pub fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    if !(INPUT_BYTES_MIN..=COMPRESSED_INPUT_BYTES_MAX).contains(&plain.len()) {
        return None;
    }
    compress_at(LEVEL, plain).filter(|out| out.len() <= plain.len() - plain.len() / 8)
}

/// Whether repeats are a quarter of the start of `plain`. Other text, such as base64, shrinks too, but that
/// costs more CPU than the shorter writes save.
pub fn is_repetitive(plain: &[u8]) -> bool {
    let sample = &plain[..plain.len().min(SAMPLE_BYTES)];
    sample.len() >= INPUT_BYTES_MIN
        && compress_at(SAMPLE_LEVEL, sample).is_some_and(|out| out.len() <= sample.len() - sample.len() / 4)
}

fn compress_at(level: i32, plain: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(compress_bound(plain.len()));
    let compress = |context: &mut CCtx<'_>| context.compress(&mut out, plain, level);
    with_context(&COMPRESSORS, CCtx::create, compress).ok()?;
    Some(out)
}

/// Makes `compressed` at least `bytes` long, with a skippable frame (RFC 8878, 3.1.2).
pub(super) fn pad(compressed: &mut Vec<u8>, bytes: usize) {
    let missing = bytes.saturating_sub(compressed.len());
    if missing > 0 {
        compressed.put_u32_le(MAGIC_SKIPPABLE_START);
        compressed.put_u32_le(u32::try_from(missing).expect("the input is short"));
        compressed.put_bytes(0, missing);
    }
}

/// Returns false unless `compressed` is valid and fills `out` exactly.
pub fn decompress(compressed: &[u8], out: &mut [u8]) -> bool {
    let decompress = |context: &mut DCtx<'_>| context.decompress(out, compressed);
    with_context(&DECOMPRESSORS, DCtx::create, decompress) == Ok(out.len())
}
