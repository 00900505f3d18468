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
use peerage_inventory::{Labels, PveHosts};

/// A value derived from documents.
pub trait View: PartialEq + Sized {
    /// Returns whether the view depends on the document at `path`.
    fn reads(path: &Path) -> bool;

    /// Builds the view from the replica.
    fn of(replica: &Replica) -> Self;

    /// Returns the view updated for the `changed` documents. The caller passes only paths for which
    /// [`reads`](Self::reads) is true.
    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self;
}

impl View for Roster {
    fn reads(path: &Path) -> bool {
        path.is_reserved()
            && !Access::is_access_path(path)
            && !is_epoch(path)
            && !approval::is_approval_record(path)
            && !Catalog::is_catalog_path(path)
            && !Labels::reads(path)
            && !PveHosts::reads(path)
    }

    fn of(replica: &Replica) -> Self {
        Self::of(replica)
    }

    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self {
        self.with_changes(replica, changed.iter().copied())
    }
}

impl View for Access {
    fn reads(path: &Path) -> bool {
        Self::is_access_path(path) || PveHosts::reads(path)
    }

    fn of(replica: &Replica) -> Self {
        Self::of(replica)
    }

    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self {
        self.with_changes(replica, changed.iter().copied())
    }
}

impl View for Epochs {
    fn reads(path: &Path) -> bool {
        is_epoch(path)
    }

    fn of(replica: &Replica) -> Self {
        Self::of(replica)
    }

    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self {
        self.with_changes(replica, changed.iter().copied())
    }
}

impl View for Catalog {
    fn reads(path: &Path) -> bool {
        Self::is_catalog_path(path)
    }

    fn of(replica: &Replica) -> Self {
        Self::of(replica)
    }

    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self {
        self.with_changes(replica, changed.iter().copied())
    }
}

impl View for Labels {
    fn reads(path: &Path) -> bool {
        Self::reads(path)
    }

    fn of(replica: &Replica) -> Self {
        Self::of(replica)
    }

    fn after(&self, replica: &Replica, changed: &BTreeSet<&Path>) -> Self {
        self.after(replica, changed.iter().copied())
    }
}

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
    pub marks: Arc<Labels>,
}

impl Views {
    /// Builds all views from the replica.
    pub fn of(replica: &Replica) -> Self {
        Self {
            roster: Arc::new(View::of(replica)),
            access: Arc::new(View::of(replica)),
            epochs: Arc::new(View::of(replica)),
            certs: Arc::new(View::of(replica)),
            marks: Arc::new(View::of(replica)),
        }
    }

    /// Returns the views updated for the `changed` documents. Unchanged views are shared.
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl Iterator<Item = &'p Path> + Clone,
    ) -> Self {
        Self {
            roster: update_view(&self.roster, replica, changed.clone()),
            access: update_view(&self.access, replica, changed.clone()),
            epochs: update_view(&self.epochs, replica, changed.clone()),
            certs: update_view(&self.certs, replica, changed.clone()),
            marks: update_view(&self.marks, replica, changed),
        }
    }

    /// Returns whether all views are shared with `before`, from which they were derived.
    pub(super) fn is_unchanged_from(&self, before: &Self) -> bool {
        Arc::ptr_eq(&self.roster, &before.roster)
            && Arc::ptr_eq(&self.access, &before.access)
            && Arc::ptr_eq(&self.epochs, &before.epochs)
            && Arc::ptr_eq(&self.certs, &before.certs)
            && Arc::ptr_eq(&self.marks, &before.marks)
    }
}

fn update_view<'p, V: View>(
    view: &Arc<V>,
    replica: &Replica,
    changed: impl Iterator<Item = &'p Path>,
) -> Arc<V> {
    let changed: BTreeSet<&Path> = changed.filter(|path| V::reads(path)).collect();
    if changed.is_empty() {
        return view.clone();
    }
    let next = view.after(replica, &changed);
    if **view == next { view.clone() } else { Arc::new(next) }
}
