//! Makes everything random in this process depend on one seed, and its clocks on the simulated time.
//!
//! Hash maps, `select!`, identifiers and the order in which waiting tasks wake up ask the operating system for random numbers. So
//! these functions of the C library stand before its own. Elsewhere than on Linux a history is played as well, but differs each time.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

static IS_SEEDED: AtomicBool = AtomicBool::new(false);
static RANDOM: AtomicU64 = AtomicU64::new(0);
/// Nanoseconds since the begin of the history.
static PASSED: AtomicU64 = AtomicU64::new(0);
/// Nanoseconds by which the wall clock was changed.
static STEPPED: AtomicI64 = AtomicI64::new(0);

thread_local! {
    /// Whether the history runs on this thread.
    static PLAYS: Cell<bool> = const { Cell::new(false) };
}

/// From now on, random numbers come from this seed, and clocks stand still until [`tick`].
pub(crate) fn begin(seed: u64) {
    RANDOM.store(seed, Relaxed);
    IS_SEEDED.store(true, Relaxed);
    PLAYS.set(true);
}

/// Sets the clocks of the standard library to the simulated time.
pub(crate) fn tick(began: Instant) {
    PASSED.store(u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX), Relaxed);
}

/// Changes the wall clock, as an operator or a time daemon may.
pub(crate) fn step_wall_clock(by: Duration, back: bool) {
    let by = i64::try_from(by.as_nanos()).unwrap_or(i64::MAX);
    STEPPED.fetch_add(if back { -by } else { by }, Relaxed);
}

/// The next random number: SplitMix64.
fn next() -> u64 {
    let state = RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(target_os = "linux")]
mod c_library {
    use super::{IS_SEEDED, PASSED, PLAYS, Relaxed, STEPPED, next};
    use libc::{
        CLOCK_MONOTONIC, CLOCK_REALTIME, SYS_clock_gettime, SYS_getrandom, c_int, c_uint, c_void, syscall, timespec,
    };

    /// 2030-01-01, in nanoseconds.
    const WALL_BEGAN: u64 = 1_893_456_000_000_000_000;
    /// What the monotonic clock shows at the begin: it must be far from zero, because deadlines are computed backwards, too.
    const MONOTONIC_BEGAN: u64 = 1_000_000_000_000_000;

    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
        // The threads of a sidecar's store change nothing that the history can see.
        if !PLAYS.get() {
            // SAFETY: the caller's arguments, passed on.
            return unsafe { syscall(SYS_getrandom, buffer, length, flags) } as isize;
        }
        // SAFETY: the caller gives a buffer of this length.
        let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
        for bytes in buffer.chunks_mut(8) {
            bytes.copy_from_slice(&next().to_le_bytes()[..bytes.len()]);
        }
        length as isize
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut timespec) -> c_int {
        let began = match clock {
            CLOCK_REALTIME if IS_SEEDED.load(Relaxed) => WALL_BEGAN.saturating_add_signed(STEPPED.load(Relaxed)),
            CLOCK_MONOTONIC if IS_SEEDED.load(Relaxed) => MONOTONIC_BEGAN,
            // SAFETY: the caller's arguments, passed on.
            _ => return unsafe { syscall(SYS_clock_gettime, clock, time) } as c_int,
        };
        let now = began + PASSED.load(Relaxed);
        // SAFETY: the caller gives a valid place.
        unsafe { *time = timespec { tv_sec: (now / 1_000_000_000) as i64, tv_nsec: (now % 1_000_000_000) as i64 } };
        0
    }
}
