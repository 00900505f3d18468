//! Upgrades and reboots of real hosts, which take minutes: `.ci/system-tests long::`.

mod rollouts;
mod upgrade;
