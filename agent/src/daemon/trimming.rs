//! Gives memory that was freed back to the kernel.
//!
//! By itself, glibc gives back only the end of its heap. What a burst of handshakes or a large write has
//! freed before that end would stay with the agent.

use std::time::Duration;

/// How often that is done.
const TRIM_EVERY: Duration = Duration::from_secs(20);

/// Runs for as long as the agent does.
#[allow(unsafe_code)]
pub(super) async fn trim_heap() {
    loop {
        tokio::time::sleep(TRIM_EVERY).await;
        // SAFETY: malloc_trim(3) takes no pointer, is thread-safe, and touches only memory that is free.
        unsafe { nix::libc::malloc_trim(0) };
    }
}
