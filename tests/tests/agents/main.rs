//! Tests with real agent processes.
//!
//! Tests that need root, an external tool or a long wait are in modules named `system`, which are
//! compiled only with the `system` feature. So are the modules named `long`, whose tests take minutes
//! or limit real time. All other tests use loopback and need only Rust.

mod acceptance;
mod audit;
mod backup;
mod backup_schedule;
mod clocks;
mod consoles;
mod consumers;
mod create_and_join;
mod cut_off;
mod damage;
mod delivery;
mod demo;
mod deploy;
mod dns_plugins;
mod doctor;
mod encrypted_backup;
mod fleet_of_ten;
mod for_programs;
mod full_store;
mod guests;
mod host_files;
mod host_registration;
mod hostile;
mod identity;
mod images;
mod input;
mod invitations;
mod joining_under_strain;
mod large_exports;
mod leaving;
mod links;
mod liveness;
#[cfg(feature = "system")]
mod long;
mod member_floods;
mod mirror;
mod missed_removals;
mod names;
mod notices;
mod operator_errors;
mod overlay;
mod proxies;
mod refusals;
mod released_data;
mod remote;
mod resources;
mod restarts;
mod revocations;
mod rollouts;
mod secret_destinations;
mod secret_leaks;
mod settings;
mod signals;
mod socket;
mod storage_and_network;
mod streams;
#[cfg(feature = "system")]
mod system;
mod targets;
mod tasks;
mod through_nodes;
mod time_limits;
mod unauthenticated;
mod unread_responses;
mod versions;
