//! Prefetches memory into the CPU caches. Among thousands of entities or calls, each one's memory is evicted while it
//! waits. Without prefetching, its code would then stall on one cache line after the other.

const LINE_LEN: usize = 64;
/// Maximum number of bytes to prefetch. The processor prefetches longer sequential reads automatically.
const LEN_MAX: usize = 8 * LINE_LEN;

/// Begins to load a value into the caches, and returns immediately.
#[inline]
pub fn will_use<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<i8>();
    let len = size_of_val(value).min(LEN_MAX) + start.addr() % LINE_LEN;
    for offset in (0..len).step_by(LINE_LEN) {
        load_line(start.wrapping_add(offset));
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "stable Rust has no safe prefetch")]
#[inline]
fn load_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and a prefetch has no effect on the program, whatever the address.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address) }
}

#[cfg(not(target_arch = "x86_64"))]
const fn load_line(_: *const i8) {}
