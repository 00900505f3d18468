//! A container's addresses and DNS servers, for systemd-networkd or ifupdown.
//!
//! A new card gets its whole configuration. A change edits only what names the old settings, so the
//! routes and options that were added inside the container stay.

use ipnet::IpNet;

use super::identity::sshd_configs;
use super::interface::{Manager, interfaces};
use super::renumbering::Renumbering;
use super::{GuestFiles, ifupdown, networkd, resolver};
use crate::Result;
use crate::container::spec::ContainerSpec;

/// Where the `ifup` of openSUSE's wicked, and that of NetworkManager in RHEL 8, read their files.
/// Neither reads /etc/network/interfaces.
const IFCFG_DIRS: [&str; 2] = ["/etc/sysconfig/network", "/etc/sysconfig/network-scripts"];

/// Writes what differs from `old`, which is `None` for a container that is new from an image.
pub(super) fn apply(
    files: &mut dyn GuestFiles,
    old: Option<&ContainerSpec>,
    spec: &ContainerSpec,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let new_cards = interfaces(spec);
    let old_cards = old.map(interfaces).unwrap_or_default();
    if new_cards == old_cards {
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

    let removed = old_cards.iter().filter(|old| new_cards.iter().all(|new| new.name != old.name));
    for interface in removed {
        match manager {
            Manager::Networkd => networkd::remove(files, &interface.name)?,
            Manager::Ifupdown => ifupdown::remove(files, &interface.name)?,
        }
    }
    let changed = new_cards.iter().enumerate().filter(|(_, new)| !old_cards.contains(new));
    for (position, new) in changed {
        if let Some(old) = old_cards.iter().find(|old| old.name == new.name)
            && edit(files, manager, &Renumbering { old, new }, warnings)?
        {
            continue;
        }
        match manager {
            Manager::Networkd => networkd::write(files, new, position)?,
            Manager::Ifupdown => ifupdown::write(files, new, position)?,
        }
    }

    let Some(first) = new_cards.first() else { return Ok(()) };
    match old_cards.first() {
        Some(old_first) if old_first.dns == first.dns => Ok(()),
        Some(old_first) => resolver::change(files, manager, &old_first.dns, &first.dns, warnings),
        // An existing container gets its first card.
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
        let mut foreign_addresses = match manager {
            Manager::Networkd => networkd::read_addresses(files, &new.name)?,
            Manager::Ifupdown => ifupdown::read_addresses(files, &new.name)?,
        };
        foreign_addresses.retain(|address| !new.has_address(*address));
        if foreign_addresses.is_empty() {
            continue;
        }

        // Treat them as old addresses without a successor, so that the edit removes them.
        let mut old = new.clone();
        for address in foreign_addresses {
            warnings.push(format!("{} does not get the address {address} of its source", new.name));
            old.addresses.push(IpNet::from(address));
        }
        edit(files, manager, &Renumbering { old: &old, new: &new }, warnings)?;
    }
    Ok(())
}

/// Edits the files of a card in place. Returns `false` if no file configures it.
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
    let has_ifup = ["/sbin/ifup", "/usr/sbin/ifup"].iter().any(|path| files.exists(path));
    let has_other_ifup = has_ifup && IFCFG_DIRS.iter().any(|path| files.exists(path));
    let has_ifupdown = has_ifup && !has_other_ifup;
    let has_networkd = networkd::is_installed(files);
    let uses_networkd = has_networkd && networkd::is_in_use(files)?;
    let uses_ifupdown = has_ifupdown && ifupdown::is_in_use(files)?;

    Ok(if uses_ifupdown {
        Some(Manager::Ifupdown)
    } else if uses_networkd {
        Some(Manager::Networkd)
    } else if has_ifupdown {
        Some(Manager::Ifupdown)
    } else if has_networkd && !has_other_ifup {
        Some(Manager::Networkd)
    } else {
        None
    })
}
