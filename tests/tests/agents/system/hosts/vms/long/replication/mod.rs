//! Replication with real libvirt: rounds, recovery, migration, and faults.

mod changes;
mod faults;
mod jobs;
mod migration;
mod recovery;
mod replica;
mod stalls;
