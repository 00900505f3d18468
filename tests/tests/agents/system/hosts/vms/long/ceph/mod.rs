//! VMs on RBD, with a real Ceph that requires cephx.

mod crashes;
mod driver;
mod failover;
mod pools;
mod sequence;
mod settings;
mod site;
mod writers;
