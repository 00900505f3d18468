//! The part of Proxmox VE's `/api2/json` that its tools use.
//!
//! Each route is a translation onto operations of [`peerage_api`], which authorize and record it. `routes`
//! lists them, `options` translates a guest's configuration in both directions, and `tasks` turns a
//! sequence of operations into one task of Proxmox VE.

mod access;
mod call;
mod cluster;
mod credentials;
mod error;
mod guests;
mod http;
mod listener;
mod options;
mod params;
mod pools;
mod resources;
mod routes;
mod storage;
mod tasks;
mod upload;

pub use listener::Listener;
