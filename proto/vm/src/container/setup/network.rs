//! A container's addresses and DNS servers, for systemd-networkd or ifupdown.
//!
//! A new card gets its whole configuration. A change edits only what names the old settings, so the
//! routes and options that were added inside the container stay.

use ipnet::IpNet;

use super::identity::sshd_configs;
use super::interface::{Interface, Manager, interfaces};
use super::renumbering::Renumbering;
use super::{GuestFiles, ifupdown, networkd, resolver};
use crate::Result;
use crate::container::spec::ContainerSpec;

pub(super) fn apply(
    files: &mut dyn GuestFiles,
    old: Option<&ContainerSpec>,
    spec: &ContainerSpec,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let wanted = interfaces(spec);
    let former = old.map(interfaces).unwrap_or_default();
    if wanted == former {
        return Ok(());
    }
    let Some(manager) = find_manager(files)? else {
        warnings.push(
            "the container has neither systemd-networkd nor ifupdown, so peerage cannot set its \
             addresses: set them inside it"
                .to_owned(),
        );
        return Ok(());
    };

    for interface in former.iter().filter(|old| wanted.iter().all(|new| new.name != old.name)) {
        match manager {
            Manager::Networkd => networkd::remove(files, &interface.name)?,
            Manager::Ifupdown => ifupdown::remove(files, &interface.name)?,
        }
    }
    for (position, new) in wanted.iter().enumerate().filter(|(_, new)| !former.contains(new)) {
        let is_edited = match former.iter().find(|old| old.name == new.name) {
            Some(old) => edit(files, manager, &Renumbering { old, new }, warnings)?,
            None => false,
        };
        match manager {
            _ if is_edited => {}
            Manager::Networkd => networkd::write(files, new, position)?,
            Manager::Ifupdown => ifupdown::write(files, new, position)?,
        }
    }

    let Some(first) = wanted.first() else { return Ok(()) };
    match former.first() {
        Some(old) if old.dns == first.dns => Ok(()),
        Some(old) => resolver::change(files, manager, &old.dns, &first.dns, warnings),
        None if old.is_some() => resolver::change(files, manager, &[], &first.dns, warnings),
        None => resolver::set_up(files, manager, &first.dns, warnings),
    }
}

/// Removes the fixed addresses that a clone has from its source's files, and not from its own settings.
pub(super) fn drop_other_addresses(
    files: &mut dyn GuestFiles,
    spec: &ContainerSpec,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let Some(manager) = find_manager(files)? else { return Ok(()) };
    for new in interfaces(spec) {
        let mut others = match manager {
            Manager::Networkd => networkd::read_addresses(files, &new.name)?,
            Manager::Ifupdown => ifupdown::read_addresses(files, &new.name)?,
        };
        others.retain(|address| new.addresses.iter().all(|own| own.addr() != *address));
        if others.is_empty() {
            continue;
        }

        let mut old = Interface::clone(&new);
        for address in others {
            warnings.push(format!("{} does not get the address {address} of its source", new.name));
            old.addresses.push(IpNet::from(address));
        }
        edit(files, manager, &Renumbering { old: &old, new: &new }, warnings)?;
    }
    Ok(())
}

/// Returns `false` if no file configures the card.
fn edit(
    files: &mut dyn GuestFiles,
    manager: Manager,
    change: &Renumbering<'_>,
    warnings: &mut Vec<String>,
) -> Result<bool> {
    change.apply_to_services(files)?;
    let is_edited = match manager {
        Manager::Networkd => networkd::edit(files, change)?,
        Manager::Ifupdown => ifupdown::edit(files, change)?,
    };
    let paths = match manager {
        Manager::Networkd => networkd::find_files(files, &change.new.name)?,
        Manager::Ifupdown => ifupdown::all_paths(files)?,
    };
    warnings.extend(change.find_leftovers(files, &[paths, sshd_configs(files)?].concat())?);
    Ok(is_edited)
}

/// Returns the manager that the container is set up to use, or else one that it has.
fn find_manager(files: &dyn GuestFiles) -> Result<Option<Manager>> {
    let has_ifupdown = ["/sbin/ifup", "/usr/sbin/ifup"].iter().any(|path| files.exists(path));
    let has_networkd = networkd::is_installed(files);
    let prefers_networkd = has_networkd && networkd::is_in_use(files)?;

    Ok(if has_ifupdown && (ifupdown::is_in_use(files)? || !prefers_networkd) {
        Some(Manager::Ifupdown)
    } else if has_networkd {
        Some(Manager::Networkd)
    } else {
        None
    })
}
