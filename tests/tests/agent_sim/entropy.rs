//! Deterministic randomness for the simulation thread.
//!
//! AWS-LC (handshake keys), rand's thread generator (quinn, the agent) and the standard library's
//! hash maps all get entropy from the kernel, through libc's `getrandom` or `syscall`. This test
//! binary overrides both functions, so that a seed determines every byte of a run. Unseeded threads
//! still get kernel entropy, and all other system calls are passed through.
#![expect(
    unsafe_code,
    reason = "there is no other way to stand between a library and the kernel's randomness"
)]

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::mem::transmute;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};

use peerage_tests::sim::rng::SimRng;

/// The environment of a simulation's process. It hides the processor's random numbers, RDRAND or
/// RNDR, which AWS-LC would mix with those of the kernel.
pub(crate) const NO_HARDWARE_RNG: [(&str, &str); 2] =
    [("OPENSSL_ia32cap", "~0x4000000000000000"), ("OPENSSL_armcap", "~0x20000")];

/// System call number of `getrandom`.
#[cfg(target_arch = "x86_64")]
const SYS_GETRANDOM: c_long = 318;
#[cfg(not(target_arch = "x86_64"))]
const SYS_GETRANDOM: c_long = 278;

/// `dlsym` handle that finds the next definition of a symbol after this binary's.
const RTLD_NEXT: *mut c_void = -1_isize as *mut c_void;

type Getrandom = unsafe extern "C" fn(*mut c_void, usize, c_uint) -> isize;
type Syscall =
    unsafe extern "C" fn(c_long, c_long, c_long, c_long, c_long, c_long, c_long) -> c_long;

thread_local! {
    static RNG: RefCell<Option<SimRng>> = const { RefCell::new(None) };
}

/// Makes all further randomness on this thread deterministic.
pub(crate) fn seed_this_thread(seed: u64) {
    RNG.with_borrow_mut(|rng| *rng = Some(SimRng::new(seed)));
}

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
    fn __errno_location() -> *mut c_int;
}

/// Fills `buffer` and returns `true` if this thread is seeded.
fn fill_if_seeded(buffer: &mut [u8]) -> bool {
    RNG.with_borrow_mut(|rng| {
        let Some(rng) = rng else { return false };
        for chunk in buffer.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_le_bytes()[..chunk.len()]);
        }
        true
    })
}

/// Returns the address of libc's own definition of `symbol`, which this binary overrides, and
/// caches it in the given atomic. It uses no lock, because locks wait through `syscall`, which is
/// itself overridden.
fn libc_symbol_address(symbol: &CStr, cache: &AtomicUsize) -> usize {
    match cache.load(Ordering::Relaxed) {
        0 => {
            // SAFETY: the name is NUL-terminated, and `RTLD_NEXT` is a valid handle.
            let next = unsafe { dlsym(RTLD_NEXT, symbol.as_ptr()) as usize };
            assert_ne!(next, 0, "libc has this function");
            cache.store(next, Ordering::Relaxed);
            next
        }
        next => next,
    }
}

/// Overrides libc's `getrandom`.
///
/// # Safety
/// As for `getrandom(2)`: `buffer` must be valid for writes of `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    if len > 0 && !buffer.is_null() {
        // SAFETY: the caller guarantees that `buffer` is valid for `len` bytes.
        let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
        if fill_if_seeded(buffer) {
            return len as isize;
        }
    }
    let next = libc_symbol_address(c"getrandom", &NEXT);
    // SAFETY: libc's `getrandom` has this signature, and the arguments are passed on unchanged.
    unsafe { transmute::<usize, Getrandom>(next)(buffer, len, flags) }
}

/// Overrides libc's variadic `syscall`. Fixed parameters work because variadic arguments are passed
/// in the same registers. Unused parameters are forwarded without being interpreted.
///
/// # Safety
/// As for `syscall(2)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    if number == SYS_GETRANDOM && b > 0 && a != 0 {
        // SAFETY: the first two arguments of `getrandom` are a buffer and its length.
        let buffer = unsafe { slice::from_raw_parts_mut(a as *mut u8, b as usize) };
        if fill_if_seeded(buffer) {
            return b;
        }
    }
    let next = libc_symbol_address(c"syscall", &NEXT);
    // SAFETY: libc's `syscall` takes a number and up to six word-sized arguments.
    unsafe { transmute::<usize, Syscall>(next)(number, a, b, c, d, e, f) }
}
