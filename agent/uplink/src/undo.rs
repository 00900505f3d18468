//! Takes back the bridge and the forwarding rules.

use std::net::IpAddr;

use crate::change::{Change, RECORD, Transaction, WRITTEN_DIR, copy_path, join};
use crate::client::{Session, check_idle};
use crate::devices::Network;
use crate::files::{self, FileChange};
use crate::probe::find_peers;
use crate::snapshot::Snapshot;
use crate::{Interaction, Request, UplinkError, forwarding};

/// A plan to take back what setup did to the host's network.
#[derive(Debug, Clone)]
pub struct UndoPlan {
    /// The change that made the bridge, unless the host had one.
    record: Option<Change>,
    /// The bridges that have forwarding rules.
    forwarded: Vec<String>,
    lines: Vec<String>,
    members: Vec<IpAddr>,
}

impl UndoPlan {
    /// Returns the plan as lines for the user.
    pub fn describe(&self) -> Vec<String> {
        self.lines.clone()
    }
}

/// Plans to restore the host's network configuration. Returns `None` if setup has not changed it.
///
/// # Errors
/// [`UplinkError::Edited`] if that would overwrite a later change to a file.
pub fn plan_undo(request: &Request) -> Result<Option<UndoPlan>, UplinkError> {
    check_idle()?;
    let record = files::read_json::<Change>(RECORD)?;
    let record = record.filter(|record| request.selects(&record.new.interface));
    let forwarded =
        Vec::from_iter(forwarding::bridges().into_iter().filter(|bridge| request.selects(bridge)));

    let mut lines = Vec::new();
    if let Some(record) = &record {
        lines = describe(&reverse(record)?, &Network::read()?);
    }
    for bridge in &forwarded {
        lines.push(format!("remove the firewall rules that pass the traffic within {bridge}"));
    }
    let members = request.members.clone();
    Ok((!lines.is_empty()).then_some(UndoPlan { record, forwarded, lines, members }))
}

impl Request {
    fn selects(&self, bridge: &str) -> bool {
        self.bridge.as_ref().is_none_or(|name| name == bridge)
    }
}

/// Restores the host's network configuration, under the guard.
///
/// # Errors
/// As for [`apply`](crate::apply).
pub fn undo(plan: &UndoPlan, ui: &mut dyn Interaction) -> Result<(), UplinkError> {
    let session = Session::begin()?;
    if let Some(record) = &plan.record {
        remove_bridge(record, &plan.members, &session, ui)?;
    }
    plan.forwarded.iter().try_for_each(|bridge| forwarding::remove(bridge))
}

fn remove_bridge(
    record: &Change,
    members: &[IpAddr],
    session: &Session,
    ui: &mut dyn Interaction,
) -> Result<(), UplinkError> {
    let mut change = reverse(record)?;
    for file in record.record_files()? {
        change.files.push(FileChange { after: None, ..file });
    }

    let network = Network::read()?;
    let bridge = &change.old.interface;
    let snapshot = Snapshot::take(&network, bridge, &change.card);
    let Some((device, before)) = network.device(bridge).zip(snapshot) else {
        // The host's connection does not depend on the bridge, and is left alone.
        return change.files.iter().try_for_each(FileChange::write);
    };

    // A bridge that reaches nobody is broken, and is the most important one to undo.
    let peers = find_peers(&network, device, members).unwrap_or_default();
    let before = before.without_silent_routers(&peers);
    let mut expected = before.clone();
    if peers.is_empty() {
        expected = expected.with_only_fixed_addresses();
    }
    if change.is_slaac_by_name {
        expected.addresses.retain(|address| !address.is_slaac());
    }
    session.run(&Transaction { change, before, expected, peers }, ui)
}

/// Returns the change from the present files to those before `record`.
fn reverse(record: &Change) -> Result<Change, UplinkError> {
    let mut change = record.reversed();
    for file in &mut change.files {
        let present = files::read_optional(&file.path)?;
        if !file.is_state && present != file.before && present != file.after {
            let copy = copy_path(WRITTEN_DIR, &file.path);
            return Err(UplinkError::Edited { path: file.path.clone(), copy });
        }
        file.before = present;
    }
    Ok(change)
}

fn describe(change: &Change, network: &Network) -> Vec<String> {
    let Change { card, manager, .. } = change;
    let bridge = &change.old.interface;
    let mut lines = vec![match network.device(bridge) {
        Some(_) => format!(
            "remove the bridge {bridge}, and move its addresses back to {card}, with {manager}"
        ),
        None => format!("remove the configuration of the bridge {bridge}, which does not exist"),
    }];
    lines.extend(change.configuration_files().map(FileChange::describe));

    let attached = network.ports(bridge).chain(network.stacked_on(bridge));
    let attached = join(attached.map(|device| &device.name).filter(|name| *name != card));
    if !attached.is_empty() {
        lines.push(format!("disconnect {attached}: their VMs keep running, without a network"));
    }
    lines.push(format!("VMs with a card on {bridge} cannot start until they get another network"));
    lines
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::change::Side;

    #[test]
    fn only_files_as_setup_wrote_or_found_them_are_restored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("interfaces");
        fs::write(&path, "original").unwrap();
        let side = Side { interface: "eth0".into(), start: vec![], stop: vec![] };
        let record = Change {
            manager: "ifupdown".into(),
            card: "eth0".into(),
            files: vec![FileChange::new(&path, Some("bridged".into()), files::PUBLIC).unwrap()],
            old: side.clone(),
            new: side,
            generate: None,
            is_slaac_by_name: false,
        };

        for text in ["original", "bridged"] {
            fs::write(&path, text).unwrap();
            reverse(&record).unwrap().files[0].write().unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "original");
        }
        fs::write(&path, "edited").unwrap();
        assert!(matches!(reverse(&record), Err(UplinkError::Edited { .. })));
    }
}
