//! Returns freed heap memory to the kernel.
//!
//! glibc only releases the top of its heap automatically. Memory freed below that, after a burst of
//! handshakes or a large write, would stay resident.

use std::time::Duration;

const TRIM_EVERY: Duration = Duration::from_secs(20);

/// Calls `malloc_trim` periodically, for as long as the agent runs.
#[allow(unsafe_code)]
pub(super) async fn trim_heap() {
    loop {
        tokio::time::sleep(TRIM_EVERY).await;
        // SAFETY: malloc_trim(3) takes no pointer, is thread-safe, and touches only memory that is free.
        unsafe { nix::libc::malloc_trim(0) };
    }
}
