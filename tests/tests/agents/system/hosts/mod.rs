//! The package on real hosts under systemd: administration and host failures. Each test reports
//! itself as skipped if hosts cannot be booted.

mod certs;
mod coming_back;
mod disk;
mod guests;
mod hands;
mod installing;
mod package;
mod storages;
mod supervision;
mod terminal;
mod unit;
mod writer;
