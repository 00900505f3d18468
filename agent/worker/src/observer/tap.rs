//! A packet socket on the tap device of one network card.

use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{LinkAddr, bind};
use peerage_vm::addresses::{AddressTracker, FRAME_BYTES_MAX, Mac, socket_filter};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};
use socket2::{SockFilter, Socket};

/// Maximum number of frames that are read from one card at a time. The kernel drops what does not
/// fit the socket's buffer, so a guest that floods affects only its own card.
const FRAMES_MAX: usize = 64;

/// More frames than a socket's buffer holds.
const BUFFERED_FRAMES_MAX: usize = 4096;

pub(super) struct Tap {
    socket: Socket,
    pub(super) tracker: AddressTracker,
}

impl Tap {
    /// Listens on `device` for the frames of the card with this MAC address.
    pub(super) fn open(device: &LinkAddr, mac: Mac, tracker: AddressTracker) -> io::Result<Self> {
        // On a port of a bridge, only a socket for all protocols gets frames before the bridge.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::ALL))?;
        let socket = Socket::from(socket);
        let filter: Vec<SockFilter> = socket_filter(mac)
            .into_iter()
            .map(|step| SockFilter::new(step.code, step.if_true, step.if_false, step.operand))
            .collect();
        socket.attach_filter(&filter)?;
        bind(socket.as_raw_fd(), device)?;

        // Until now, the socket has received the frames of all devices.
        for _ in 0..BUFFERED_FRAMES_MAX {
            if (&socket).read(&mut [0]).is_err() {
                break;
            }
        }
        Ok(Self { socket, tracker })
    }

    pub(super) fn receive(&mut self, now: Duration) {
        let mut frame = [0; FRAME_BYTES_MAX];
        for _ in 0..FRAMES_MAX {
            // Either nothing is left, or the device is gone, which the next scan notices.
            let Ok(length) = self.socket.read(&mut frame) else { break };
            self.tracker.on_frame(&frame[..length], now);
        }
    }

    pub(super) fn send_probes(&mut self, now: Duration) {
        for frame in self.tracker.poll_probes(now) {
            // A probe that cannot be sent counts as unanswered.
            let _ = self.socket.send(&frame);
        }
    }
}
