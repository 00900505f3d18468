//! What is backed up and when: the jobs and the retention of guests' backups, and the schedule of
//! the cluster's own. The replication of guests is here too.

pub mod jobs;
pub mod kit;
pub mod lineage;
pub mod location;
pub mod pin;
pub mod replication;
pub mod schedule;
