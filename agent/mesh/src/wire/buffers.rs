//! The kernel's buffers of the mesh's UDP socket.
//!
//! Linux silently caps them at `net.core.rmem_max` and `net.core.wmem_max` (socket(7)), which are
//! 208 KiB on many hosts. A fast transfer then loses packets whenever the receiver is briefly busy.

use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::net::sockopt;

/// Requested kernel buffer size per direction, enough for a burst from all peers.
pub const SOCKET_BUFFER_BYTES: usize = 2 * 1024 * 1024;

/// Whether the socket that was bound last has smaller buffers than requested. The limits are those
/// of the host, so one value serves the process.
static ARE_CAPPED: AtomicBool = AtomicBool::new(false);

/// Returns whether the kernel has capped the buffers of this node's socket.
pub(crate) fn are_buffers_capped() -> bool {
    ARE_CAPPED.load(Ordering::Relaxed)
}

/// Enlarges the buffers of the mesh's socket, and logs it if the kernel caps them.
pub(super) fn enlarge_buffers(socket: BorrowedFd<'_>) {
    let granted = request_buffers(socket, SOCKET_BUFFER_BYTES).unwrap_or(0);
    let are_capped = granted < SOCKET_BUFFER_BYTES;
    ARE_CAPPED.store(are_capped, Ordering::Relaxed);
    if are_capped {
        tracing::info!(
            "the kernel limits the UDP buffers to {granted} bytes, which slows large transfers: \
             set net.core.rmem_max and net.core.wmem_max to {SOCKET_BUFFER_BYTES}, and restart \
             the agent"
        );
    }
}

/// Requests `bytes` for each direction, and returns the smaller of the two sizes that were granted.
fn request_buffers(socket: BorrowedFd<'_>, bytes: usize) -> rustix::io::Result<usize> {
    sockopt::set_socket_recv_buffer_size(socket, bytes)?;
    sockopt::set_socket_send_buffer_size(socket, bytes)?;
    let receive = sockopt::socket_recv_buffer_size(socket)?;
    let send = sockopt::socket_send_buffer_size(socket)?;
    // Linux reports twice the size, which includes its own bookkeeping.
    Ok(receive.min(send) / 2)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};
    use std::os::fd::AsFd as _;

    use super::*;

    #[test]
    fn capped_request_differs_from_a_granted_one() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert_eq!(request_buffers(socket.as_fd(), 32 << 10), Ok(32 << 10));
        let too_much = i32::MAX as usize;
        assert!(request_buffers(socket.as_fd(), too_much).unwrap() < too_much);
    }
}
