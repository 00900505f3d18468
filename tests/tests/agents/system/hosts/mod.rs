//! The package on real hosts, under systemd: what its administrator does, and what happens to
//! hosts. Where hosts cannot be booted each test says so.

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
