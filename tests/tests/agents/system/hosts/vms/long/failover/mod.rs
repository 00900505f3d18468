//! Automatic failover, with real sanlock and libvirt.

mod migration;
mod operations;
mod pages;
mod refusals;
mod replicas;
mod settings;
mod share;
mod storage;
mod takeover;
mod undisturbed;
