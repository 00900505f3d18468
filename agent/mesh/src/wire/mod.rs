//! The transport layers: the socket, QUIC, TLS, framing and the hello exchange.

mod batching;
pub(super) mod buffers;
pub(super) mod congestion_observer;
pub(super) mod disconnect;
pub(super) mod endpoint;
pub(super) mod frames;
pub(super) mod gate;
pub(super) mod hello;
pub(crate) mod ids;
pub(super) mod mtu;
mod send_errors;
pub(super) mod socket;
pub(super) mod timer;
pub(super) mod tls;
