//! VMs that peerage creates, on real libvirt and QEMU.

mod adoption;
mod backup_site;
mod backups;
mod containers;
mod crashes;
mod failover;
mod failover_site;
mod firewall;
mod guards;
mod import_site;
mod imports;
mod life_cycle;
mod long;
mod migration;
mod migration_site;
mod recovery;
mod released_vms;
mod sequence_guest;
mod setup;
mod site;
