//! The mimalloc allocator, the tuning that a member needs, and support for older versions of glibc.
//! This is the only unsafe code in the workspace.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! The `mimalloc` crate always requests aligned memory, and mimalloc 3 then uses the next larger
//! size class for most exact fits: 64 bytes for 48, 384 for 320. mimalloc also returns freed memory
//! to the OS only after 10 s, and only if it is active at that time: a member that had read its
//! checkpoint held twice the memory it used.

mod glibc;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_long;
use std::time::{Duration, Instant};

use libmimalloc_sys as mi;

/// The alignment that mimalloc guarantees for allocations of at least this size (mimalloc v3,
/// `include/mimalloc/types.h`, `MI_MAX_ALIGN_SIZE`).
const DEFAULT_ALIGNMENT: usize = 16;

/// A global allocator backed by mimalloc.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

/// Returns whether mimalloc's default alignment satisfies `layout`.
fn fits_default_alignment(layout: Layout) -> bool {
    layout.align() <= DEFAULT_ALIGNMENT && layout.align() <= layout.size()
}

// SAFETY: mimalloc's functions follow the C allocator contract, which matches this trait's. Sizes
// and alignments come from a valid layout, and all freed memory came from the same allocator.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        let memory = unsafe {
            if fits_default_alignment(layout) {
                mi::mi_malloc(layout.size())
            } else {
                mi::mi_malloc_aligned(layout.size(), layout.align())
            }
        };
        memory.cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        let memory = unsafe {
            if fits_default_alignment(layout) {
                mi::mi_zalloc(layout.size())
            } else {
                mi::mi_zalloc_aligned(layout.size(), layout.align())
            }
        };
        memory.cast()
    }

    unsafe fn dealloc(&self, memory: *mut u8, _: Layout) {
        // SAFETY: as above.
        unsafe { mi::mi_free(memory.cast()) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let has_default_alignment = fits_default_alignment(layout) && layout.align() <= size;
        // SAFETY: as above.
        let memory = unsafe {
            if has_default_alignment {
                mi::mi_realloc(memory.cast(), size)
            } else {
                mi::mi_realloc_aligned(memory.cast(), size, layout.align())
            }
        };
        memory.cast()
    }
}

/// The purge delay in milliseconds. Arenas, which hold most memory, use ten times this value.
const PURGE_DELAY_MS: c_long = 10;

/// Makes mimalloc return freed memory to the OS sooner. Has no effect when another allocator is in
/// use.
pub fn shorten_purge_delay() {
    // SAFETY: any thread may set an option at any time, and mimalloc validates the option number.
    unsafe { mi::mi_option_set(mi::mi_option_purge_delay, PURGE_DELAY_MS) }
}

/// Returns the unused memory of this thread and the arenas to the OS. Can take milliseconds, so
/// call it after memory-intensive work.
pub fn release_unused() {
    // SAFETY: the function takes no pointer, and any thread may call it at any time.
    unsafe { mi::mi_collect(true) }
}

/// The minimum interval between two releases of memory by an idle thread.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Calls [`release_unused`] at most once a second per thread. Call it before a thread goes idle.
/// Otherwise the thread retains its reusable pages and the memory that other threads have freed: 5
/// MiB after a load of small requests.
pub fn release_when_idle() {
    thread_local! {
        static LAST_RELEASE: Cell<Option<Instant>> = const { Cell::new(None) };
    }
    let now = Instant::now();
    LAST_RELEASE.with(|last| {
        if last.get().is_none_or(|last| now.duration_since(last) >= RELEASE_INTERVAL) {
            last.set(Some(now));
            release_unused();
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_aligned_zeroed_and_kept_when_it_grows() {
        for align in [1_usize, 2, 4, 8, 16, 32, 64, 4096, 65_536] {
            for size in [1, 7, 8, 15, 16, 24, 48, 80, 320, 1000, 5000, 100_000] {
                let layout = Layout::from_size_align(size, align).unwrap();
                let larger = Layout::from_size_align(3 * size, align).unwrap();
                // SAFETY: the layouts are not empty, and each allocation is freed with its own
                // layout.
                unsafe {
                    let plain = Allocator.alloc(layout);
                    assert!(plain.addr().is_multiple_of(align));
                    Allocator.dealloc(plain, layout);
                    let zeroed = Allocator.alloc_zeroed(layout);
                    assert!(zeroed.addr().is_multiple_of(align));
                    assert!(std::slice::from_raw_parts(zeroed, size).iter().all(|byte| *byte == 0));
                    zeroed.write_bytes(7, size);
                    let grown = Allocator.realloc(zeroed, layout, larger.size());
                    assert!(grown.addr().is_multiple_of(align));
                    assert!(std::slice::from_raw_parts(grown, size).iter().all(|byte| *byte == 7));
                    Allocator.dealloc(grown, larger);
                }
            }
        }
    }

    #[test]
    fn exact_size_classes_are_not_rounded_up() {
        for size in [32, 48, 80, 112, 320, 1280] {
            let layout = Layout::from_size_align(size, 8).unwrap();
            // SAFETY: as above; the memory is inspected before it is freed.
            unsafe {
                let memory = Allocator.alloc(layout);
                assert_eq!(mi::mi_usable_size(memory.cast()), size);
                Allocator.dealloc(memory, layout);
            }
        }
    }

    #[test]
    fn purge_delay_option_is_set() {
        super::shorten_purge_delay();
        // SAFETY: as above.
        let delay = unsafe { mi::mi_option_get(mi::mi_option_purge_delay) };
        assert_eq!(delay, super::PURGE_DELAY_MS);
        super::release_unused();
    }
}
