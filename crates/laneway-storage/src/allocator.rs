//! Makes mimalloc, the binary's allocator, return free memory. With another allocator this has no effect.

/// Returns the free pages of this thread's heap to the system. An idle thread would otherwise keep them.
///
/// mimalloc has no safe call for that, but does it before it fails an allocation. This size exceeds the
/// address space, and is just small enough for mimalloc to try.
pub fn release_free_pages() {
    let bytes = usize::try_from((1_u64 << 48) - (1 << 32)).unwrap_or(usize::MAX);
    let mut never_touched = Vec::<u8>::new();
    drop(never_touched.try_reserve_exact(bytes));
    std::hint::black_box(never_touched);
}
