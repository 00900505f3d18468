//! Materialized views: values derived from the replica's documents and updated incrementally, such
//! as the roster.
//!
//! All views are published together as of one commit, so that a reader never combines the members
//! of one commit with the permissions of another.

use std::collections::BTreeSet;
use std::sync::Arc;

use peerage_access_proto::{Access, approval};
use peerage_certs_proto::Catalog;
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::{Epochs, is_epoch};
use peerage_crdt::{Path, Replica};
use peerage_inventory::vmids::{self, Vmids};
use peerage_inventory::{Labels, PveHosts, vm_index};

/// All views, as of one commit. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Views {
    /// Members and invitations.
    pub roster: Arc<Roster>,
    /// The access control policy.
    pub access: Arc<Access>,
    /// The generations (epochs) of the key that encrypts secrets.
    pub epochs: Arc<Epochs>,
    /// The certificates.
    pub certs: Arc<Catalog>,
    /// Tags, and the nodes in maintenance.
    pub labels: Arc<Labels>,
    /// The VMIDs of the guests.
    pub vmids: Arc<Vmids>,
    /// Which groups of system records have changed.
    pub revisions: Revisions,
}

/// Counts the commits to system records that have no view, for the tasks that read those themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Revisions {
    /// The keys, marks and forwards of the networks.
    pub network: u64,
    /// The claims on DHCP addresses.
    pub claims: u64,
    /// All that the firewall's policy is built from, besides the other views.
    pub firewall: u64,
    /// The settings `options`.
    pub options: u64,
}

impl Revisions {
    fn after<'p>(self, mut changed: impl Iterator<Item = &'p Path> + Clone) -> Self {
        let network =
            changed.clone().any(|path| path.begins_with(peerage_network::PLANNED_RECORDS));
        let claims = changed.clone().any(|path| path.begins_with(peerage_network::CLAIM_RECORDS));
        let options = changed.clone().any(|path| path.as_str() == "options");
        let inputs = [peerage_firewall::RECORDS, peerage_network::SECTION, vm_index::NODES];
        let firewall =
            network || changed.any(|path| inputs.iter().any(|prefix| path.begins_with(prefix)));
        Self {
            network: self.network + u64::from(network),
            claims: self.claims + u64::from(claims),
            firewall: self.firewall + u64::from(firewall),
            options: self.options + u64::from(options),
        }
    }
}

impl Views {
    /// Builds all views from the replica.
    pub fn of(replica: &Replica) -> Self {
        Self {
            roster: Arc::new(Roster::of(replica)),
            access: Arc::new(Access::of(replica)),
            epochs: Arc::new(Epochs::of(replica)),
            certs: Arc::new(Catalog::of(replica)),
            labels: Arc::new(Labels::of(replica)),
            vmids: Arc::new(Vmids::of(replica)),
            revisions: Revisions::default(),
        }
    }

    /// Returns the views updated for the `changed` documents. Unchanged views are shared.
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl Iterator<Item = &'p Path> + Clone,
    ) -> Self {
        Self {
            roster: update_view(&self.roster, roster_reads, changed.clone(), |paths| {
                self.roster.with_changes(replica, paths.iter().copied())
            }),
            access: update_view(&self.access, access_reads, changed.clone(), |paths| {
                self.access.with_changes(replica, paths.iter().copied())
            }),
            epochs: update_view(&self.epochs, is_epoch, changed.clone(), |paths| {
                self.epochs.with_changes(replica, paths.iter().copied())
            }),
            certs: update_view(&self.certs, Catalog::is_catalog_path, changed.clone(), |paths| {
                self.certs.with_changes(replica, paths.iter().copied())
            }),
            vmids: update_view(&self.vmids, Vmids::reads, changed.clone(), |paths| {
                self.vmids.after(replica, paths.iter().copied())
            }),
            revisions: self.revisions.after(changed.clone()),
            labels: update_view(&self.labels, Labels::reads, changed, |paths| {
                self.labels.after(replica, paths.iter().copied())
            }),
        }
    }

    /// Returns whether all views are shared with `before`, from which they were derived.
    pub(super) fn is_unchanged_from(&self, before: &Self) -> bool {
        Arc::ptr_eq(&self.roster, &before.roster)
            && Arc::ptr_eq(&self.access, &before.access)
            && Arc::ptr_eq(&self.epochs, &before.epochs)
            && Arc::ptr_eq(&self.certs, &before.certs)
            && Arc::ptr_eq(&self.labels, &before.labels)
            && Arc::ptr_eq(&self.vmids, &before.vmids)
            && self.revisions == before.revisions
    }
}

fn roster_reads(path: &Path) -> bool {
    path.is_reserved()
        && !Access::is_access_path(path)
        && !is_epoch(path)
        && !approval::is_approval_record(path)
        && !Catalog::is_catalog_path(path)
        && !Labels::reads(path)
        && !PveHosts::reads(path)
        && !Vmids::reads(path)
        && !path.begins_with(vmids::WRITTEN_OPTIONS)
        && !path.begins_with(peerage_firewall::RECORDS)
}

fn access_reads(path: &Path) -> bool {
    Access::is_access_path(path) || PveHosts::reads(path)
}

/// Applies `update` to those `changed` paths that the view `reads`. Returns the same `Arc` if the
/// view stays equal.
fn update_view<'p, V: PartialEq>(
    view: &Arc<V>,
    reads: fn(&Path) -> bool,
    changed: impl Iterator<Item = &'p Path>,
    update: impl FnOnce(&BTreeSet<&'p Path>) -> V,
) -> Arc<V> {
    let changed: BTreeSet<&Path> = changed.filter(|path| reads(path)).collect();
    if changed.is_empty() {
        return view.clone();
    }
    let next = update(&changed);
    if **view == next { view.clone() } else { Arc::new(next) }
}
