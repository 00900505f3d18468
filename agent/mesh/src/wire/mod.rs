//! The transport layers: the socket, QUIC, TLS, framing and the hello exchange.

mod batching;
pub(super) mod endpoint;
pub(super) mod frames;
pub(super) mod gauge;
pub(super) mod hello;
mod ids;
pub(super) mod socket;
pub(super) mod timer;
pub(super) mod tls;
mod unsent;
pub(super) mod width;
