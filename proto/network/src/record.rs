//! The system record `@network/ID`, which fixes the MTU and the address family of a vnet.
//!
//! All nodes must agree on both, and neither may change under running guests. So the node on which
//! the vnet is created decides them once, in the same commit. A vnet or bridge without a record was
//! created by a version up to 8b12463e, and keeps that version's behaviour until a user adopts it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Field, Path, Replica};
use peerage_settings::effective_fields;
use serde_json::{Value, json};

use super::cluster::Host;
use super::documents::{self, Document, Documents, Kind, Parsed, RECORDS, Record, SECTION};
use super::encryption::{vnets_of, wants_encryption};
use super::encryption_records::{Encryption, zone_edit};
use super::plan::{ETHERNET_MTU, LinkName, encryption_overhead, vxlan_overhead};
use super::tunnels::{configured_family, named_hosts, prefers_ipv6};

/// The only field of a record, so that concurrent records do not mix.
const FIELD: &str = "record";

/// The name under which [`read_documents`] adds the record to a document's fields.
const PSEUDO_FIELD: &str = "@record";

/// Maximum number of members whose routes are looked up for one record.
const ROUTES_MAX: usize = 48;

/// The network of the host on which a document is written.
pub trait Underlay {
    /// Returns the members.
    fn hosts(&self) -> Vec<Host>;
    /// Returns the MTU of the route to an address.
    fn route_mtu(&self, address: IpAddr) -> Option<u32>;
    /// Returns the MTU of a device.
    fn device_mtu(&self, name: &LinkName) -> Option<u32>;
    /// Returns whether no member is known to be too old for encrypted zones.
    fn can_encrypt(&self) -> bool;
}

/// Returns the network documents with their records. `nodes` has IDs, which survive a rename.
pub fn read_documents(replica: &Replica, roster: &Roster) -> Documents {
    let documents = replica.documents(SECTION).filter_map(|(path, document)| {
        let id = path.as_str().strip_prefix(SECTION)?;
        let mut fields = effective_fields(path, document, roster);
        // A document without valid fields could be an older custom document.
        if fields.is_empty() {
            return None;
        }
        replace_names_with_ids(&mut fields, roster);
        fields.extend(
            stored_record(replica, id).map(|record| (PSEUDO_FIELD.to_owned(), json!(record))),
        );
        Some((id.to_owned(), fields))
    });
    documents.collect()
}

pub(super) fn replace_names_with_ids(fields: &mut BTreeMap<String, Value>, roster: &Roster) {
    for node in fields.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(member) = node.as_str().and_then(|name| roster.holder_of(name)) {
            *node = member.id.to_string().into();
        }
    }
}

fn stored_record(replica: &Replica, id: &str) -> Option<Record> {
    let record = replica.document(&format!("{RECORDS}{id}").parse().ok()?)?;
    serde_json::from_value(record.value(FIELD)?.clone()).ok()
}

/// Returns the edits of records that belong in one commit with a write. `written` has the fields of
/// the written documents afterwards, and none for a removal.
pub fn record_edits(
    replica: &Replica,
    roster: &Roster,
    written: &Documents,
    underlay: &impl Underlay,
) -> Vec<(Path, Edit)> {
    let before = read_documents(replica, roster);
    let mut after = before.clone();
    after.extend(written.clone());
    after.retain(|_, fields| !fields.is_empty());
    let parsed_before = documents::parse(&before);
    let enabled = without_disable(&after);
    let hosts = underlay.hosts();
    let parsed = documents::parse(&enabled);

    // A zone without vnets needs no switching. A disabled one, as from an import, may have to meet others.
    let marked = Encryption::read(replica).zones;
    let zones =
        written.keys().filter_map(|id| match &parsed.get(id.as_str())?.as_ref().ok()?.kind {
            Kind::Vnet(vnet) => Some(vnet.zone.as_str()),
            _ => Some(id.as_str()),
        });
    let mut encrypted = BTreeSet::new();
    let mut marks = Vec::new();
    for id in BTreeSet::from_iter(zones) {
        let Some(Ok(zone @ Document { kind: Kind::Vxlan { encrypted: is_allowed, .. }, .. })) =
            parsed.get(id)
        else {
            continue;
        };
        let is_wanted = wants_encryption(zone, &parsed, hosts.iter())
            && field(&after, id, "disable") != Some(&Value::Bool(true));
        let is_empty = vnets_of(&documents::parse(&without_disable(&before)), id).next().is_none();
        let is_marked = match is_empty {
            true => is_wanted && underlay.can_encrypt(),
            false => *is_allowed && marked.contains(id),
        };
        if is_marked != marked.contains(id) {
            marks.push(zone_edit(id, is_marked));
        }
        if is_wanted || is_marked {
            encrypted.insert(id);
        }
    }

    // A record is decided when its document is created, moves to another zone, or is adopted.
    let records = written.keys().filter_map(|id| {
        let document = parsed.get(id.as_str())?.as_ref().ok()?;
        // `is_adopted` means that the document is older than its first record.
        let is_adopted = before.contains_key(id)
            && stored_record(replica, id).is_none_or(|record| record.is_adopted);
        let was_legacy = parsed_before
            .get(id.as_str())
            .is_none_or(|document| document.as_ref().is_ok_and(Document::is_legacy));
        let adopts = was_legacy
            && field(&before, id, "legacy") != Some(&Value::Bool(false))
            && field(&after, id, "legacy") == Some(&Value::Bool(false));
        let has_moved = field(&before, id, "zone") != field(&after, id, "zone");
        let is_due = !before.contains_key(id) || has_moved || adopts;
        if !is_due || !matches!(document.kind, Kind::Vnet(_) | Kind::Bridge { .. }) {
            return None;
        }
        let mut record = decide_record(document, &parsed, &hosts, is_adopted, underlay);
        if !is_adopted && document.parent_id().is_some_and(|zone| encrypted.contains(zone)) {
            // What carries an encrypted vnet is WireGuard. A node of 0.4 arrives at the same MTU.
            let overhead = encryption_overhead(record.is_ipv6) - vxlan_overhead(record.is_ipv6);
            record.underlay_mtu = record.underlay_mtu.saturating_sub(overhead);
        }
        let set = BTreeMap::from([(Field::named(FIELD).ok()?, json!(record))]);
        Some((format!("{RECORDS}{id}").parse().ok()?, Edit { set, ..Edit::default() }))
    });

    // A record outlives its document for as long as a revert can restore that.
    let orphans = replica.documents(RECORDS).filter_map(|(path, _)| {
        let id = path.as_str().strip_prefix(RECORDS)?;
        let is_orphan = !written.contains_key(id)
            && replica.document(&format!("{SECTION}{id}").parse().ok()?).is_none();
        is_orphan.then(|| (path.clone(), Edit { remove: true, ..Edit::default() }))
    });
    records.chain(marks).chain(orphans).collect()
}

fn field<'d>(documents: &'d Documents, id: &str, name: &str) -> Option<&'d Value> {
    documents.get(id)?.get(name)
}

/// Returns the documents as they will be once they are enabled.
fn without_disable(documents: &Documents) -> Documents {
    let mut documents = documents.clone();
    for fields in documents.values_mut() {
        fields.remove("disable");
    }
    documents
}

fn decide_record(
    document: &Document,
    parsed: &Parsed<'_>,
    hosts: &[Host],
    is_adopted: bool,
    underlay: &impl Underlay,
) -> Record {
    let mut record = Record { is_adopted, underlay_mtu: ETHERNET_MTU, is_ipv6: false };
    let Some(zone) = document.parent(parsed) else { return record };
    let mtu = match &zone.kind {
        Kind::Vlan { bridge } | Kind::Qinq { bridge, .. } => {
            let defined = parsed.iter().filter_map(|(id, document)| match document {
                Ok(document) if document.device_name(id) == Some(bridge.as_str()) => document.mtu,
                _ => None,
            });
            defined.min().or_else(|| underlay.device_mtu(bridge))
        }
        Kind::Vxlan { .. } => {
            let ends = named_hosts(document, zone, parsed, hosts.iter());
            record.is_ipv6 = configured_family(zone).unwrap_or_else(|| prefers_ipv6(&ends));
            let mut addresses = Vec::from_iter(ends.iter().filter_map(|host| host.mesh_path));
            addresses.retain(|address| address.is_ipv6() == record.is_ipv6);
            if addresses.is_empty() {
                addresses.extend(ends.iter().filter_map(|host| {
                    host.addresses.iter().find(|address| address.is_ipv6() == record.is_ipv6)
                }));
            }
            addresses.truncate(ROUTES_MAX);
            // The route to one of this host's own addresses has the MTU of the loopback device.
            let mtus = addresses.into_iter().filter_map(|address| underlay.route_mtu(address));
            let mtu = mtus.filter(|mtu| *mtu < u16::MAX.into()).min();
            // This host's jumbo frames say nothing about the others'. Running guests keep theirs.
            if is_adopted { mtu } else { mtu.map(|mtu| mtu.min(ETHERNET_MTU)) }
        }
        _ => None,
    };
    Record { underlay_mtu: mtu.unwrap_or(ETHERNET_MTU), ..record }
}
