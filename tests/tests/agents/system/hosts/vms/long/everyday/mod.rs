//! The everyday work on a VM, most of it while the VM runs.

mod copies;
mod hotplug;
mod moves;
mod options;
mod pages;
mod permissions;
mod sequence;
