//! Backups with real libvirt: their chains, their jobs, and the faults.

mod chains;
mod clocks;
mod decay;
mod faults;
mod files;
mod identity;
mod in_place;
mod jobs;
mod killed;
mod linux;
mod offsite;
mod other_nodes;
mod pages;
mod protection;
mod rebuild;
mod sequence;
mod trial;
