//! Tests of plans, definitions and headers. `system::hosts::vms` runs the same on real libvirt.

mod cloud_init;
mod definitions;
mod fixtures;
mod headers;
mod plans;
