//! The API server: one handler for each operation ([`api`]), the HTTP listeners ([`http`]), and the
//! health and metrics endpoints ([`monitoring`]).

pub mod api;
pub mod http;
pub mod monitoring;
