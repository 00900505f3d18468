//! Clients that reach an agent from outside: over HTTPS, at a terminal, or without credentials.

pub mod http2;
pub mod https;
pub mod laptop;
pub mod terminal;
pub mod unauthenticated;
