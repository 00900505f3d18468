//! Begins a generation, and keeps its record up to date.

use std::collections::BTreeSet;

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::format::Stored as _;
use peerage_vm::ownership::{LatestRecord, OwnerRecord, Ownership};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde_json::json;
use tracing::info;

use super::encryption::PartKey;
use super::local::{self, LocalIdentity, LocalOwnership};
use super::parts;
use super::reading::{Location, Records, volumes_by_location};
use crate::records::snapshot_records::{
    SavedVm, is_rolling_back, libvirt_snapshots, unfinished_snapshot,
};
use crate::state::SAVED_PREFIX;
use crate::storage::space;
use crate::storage_driver::{IfExists, PartName};
use crate::worker::{Worker, now_ms};

/// Why this host may replace another as the owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Authority {
    /// The former owner has handed the VM over. That is void if a later generation exists.
    Handover,
    /// A person has decided it.
    Operator,
}

/// Makes this host the owner, in a new generation. [`publish`] then completes the records.
pub(crate) fn acquire(worker: &Worker, spec: &VmSpec, authority: Authority) -> Result<()> {
    let id = &spec.id;
    let _lock = local::lock(&worker.state, id)?;
    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks).complete()?;
    if records.ownership(worker, id)? == Ownership::Lost {
        // After a takeover, the volumes have other names than this host's spec.
        if authority == Authority::Handover || !has_all_volumes(worker, spec)? {
            return Err(records.not_owner_error(&worker.state, id));
        }
    }

    let mut draft = Draft::new(worker, spec, &records)?;
    draft.record.generation = draft.next_generation(&records);
    if authority == Authority::Operator {
        // The target of an unfinished migration may already count the next generation as its own.
        draft.record.generation += 1;
    }
    claim_generation(id, &records, &draft.record)?;
    draft.remember_generation()
}

/// Creates a generation's record in each location. Fails if another host has been faster.
pub(crate) fn claim_generation(id: &VmId, records: &Records, record: &OwnerRecord) -> Result<()> {
    let name = PartName::new(record.generation, parts::RECORD);
    let bytes = encode(&OwnerRecord { supersedes_copy: true, ..record.clone() });
    for Location { store, .. } in &records.locations {
        let is_ours = match store.write(&name, &bytes, IfExists::Fail) {
            Ok(()) => true,
            // NFS also reports this if it has repeated the request after a lost reply (link(2)).
            Err(error) if error.kind == VmErrorKind::Exists => {
                store.read(&name)?.as_ref() == Some(&bytes)
            }
            Err(error) => return Err(error),
        };
        // The name is also free once a later owner has deleted this generation.
        let is_superseded = store.names()?.iter().any(|other| other.generation > name.generation);
        if !is_ours || is_superseded {
            fail!(Refused, "another node has just taken the VM: see `peerage guest list`");
        }
    }
    info!(vm = %id, generation = record.generation, "ownership recorded");
    Ok(())
}

/// Updates the records and the spec copies after an operation. Fails unless this host is the owner.
pub(crate) fn publish(worker: &Worker, spec: &VmSpec) -> Result<()> {
    publish_beside(worker, spec, &spec.disks, Rewrite::Outdated)
}

/// Which of the records are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rewrite {
    Outdated,
    All,
}

/// Like [`publish`], in the locations of `disks`.
pub(super) fn publish_beside(
    worker: &Worker,
    spec: &VmSpec,
    disks: &[Disk],
    rewrite: Rewrite,
) -> Result<()> {
    let id = &spec.id;
    let _lock = local::lock(&worker.state, id)?;
    let records = Records::read(worker.drivers.as_ref(), id, disks).complete()?;
    if records.ownership(worker, id)? != Ownership::Owned {
        return Err(records.not_owner_error(&worker.state, id));
    }

    let mut draft = Draft { rewrite, ..Draft::new(worker, spec, &records)? };
    draft.read_snapshots()?;
    draft.write(&records)?;
    for volume in volumes_by_location(disks).into_values() {
        let driver = worker.driver(volume);
        if driver.owner_records(id).is_none() {
            driver.write_spec_copy(id, &json!(draft.record))?;
        }
    }
    Ok(())
}

/// Like [`publish`], for an operation that is complete without it. The periodic check tries again.
pub(crate) fn publish_or_warn(worker: &Worker, spec: &VmSpec) {
    if let Err(why) = publish(worker, spec) {
        worker.channel.warn_of_error(&spec.id, &why);
    }
}

/// Updates the records that this host owns. If they are current, it writes nothing, and does not
/// call libvirt. The caller holds the owner lock.
pub(super) fn refresh(worker: &Worker, spec: &VmSpec, records: &Records) -> Result<()> {
    let mut draft = Draft::new(worker, spec, records)?;
    let recorded: BTreeSet<String> =
        draft.record.snapshots.iter().map(SavedVm::extension).collect();
    if recorded != worker.state.extensions(&spec.id, SAVED_PREFIX)? {
        draft.read_snapshots()?;
    }
    draft.write(records)
}

/// Returns whether the volumes exist that other hosts can reach.
pub(crate) fn has_all_volumes(worker: &Worker, spec: &VmSpec) -> Result<bool> {
    for disk in &spec.disks {
        let driver = worker.driver(&disk.chain.volume);
        if driver.owner_records(&spec.id).is_some() && !driver.exists()? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn encode(record: &OwnerRecord) -> Vec<u8> {
    format!("{:#}\n", json!(record)).into_bytes()
}

/// The record that this host is about to write.
struct Draft<'a> {
    worker: &'a Worker,
    id: &'a VmId,
    local: LocalOwnership,
    record: OwnerRecord,
    /// The encoded secrets, if `record` has their digest.
    secrets: Vec<u8>,
    /// The key that encrypts the parts with secrets.
    key: Option<PartKey>,
    rewrite: Rewrite,
}

impl<'a> Draft<'a> {
    fn new(worker: &'a Worker, spec: &'a VmSpec, records: &Records) -> Result<Self> {
        let id = &spec.id;
        let local = LocalOwnership::read(&worker.state, id)?;
        let mut record = OwnerRecord {
            format: spec.lowest_format(),
            owner: LocalIdentity::refresh(worker)?.current,
            spec: json!(spec.without_secrets()),
            is_rolling_back: is_rolling_back(&worker.state, id)?,
            unfinished_snapshot: unfinished_snapshot(&worker.state, id)?,
            revision: now_ms(),
            ..OwnerRecord::default()
        };
        if let Some(LatestRecord::Record(stored)) = records.latest() {
            record.revision = record.revision.max(stored.revision.saturating_add(1));
            record.snapshots.clone_from(&stored.snapshots);
            record.current_snapshot.clone_from(&stored.current_snapshot);
        }

        let mut secrets = Vec::new();
        let mut key = None;
        if local.stores_secrets && !records.locations.is_empty() {
            secrets = parts::encode_secrets(worker, spec)?;
            key = PartKey::for_vm(worker, spec);
            record.secrets = Some(parts::secrets_label(&secrets, key.as_ref()));
        }
        Ok(Self { worker, id, local, record, secrets, key, rewrite: Rewrite::Outdated })
    }

    fn read_snapshots(&mut self) -> Result<()> {
        let saved = self.worker.state.extensions(self.id, SAVED_PREFIX)?;
        self.record.snapshots.clear();
        self.record.current_snapshot = None;
        if saved.is_empty() {
            return Ok(());
        }
        for entry in libvirt_snapshots(self.worker, self.id)? {
            if saved.contains(&SavedVm::extension(&entry.snapshot)) {
                self.record.snapshots.push(entry.snapshot);
            }
        }
        self.record.current_snapshot = self.worker.hypervisor.current_snapshot(self.id)?;
        Ok(())
    }

    fn next_generation(&self, records: &Records) -> u64 {
        (records.highest_generation() + 1).max(self.local.generation)
    }

    fn remember_generation(&self) -> Result<()> {
        let generation = self.record.generation;
        LocalOwnership { generation, ..self.local }.write(&self.worker.state, self.id)
    }

    /// Continues this host's generation, or begins one if the storages do not have it.
    fn write(&mut self, records: &Records) -> Result<()> {
        let lowest_valid = records.highest_generation().max(self.local.generation);
        match records.latest() {
            Some(LatestRecord::Record(stored))
                if stored.names(&self.record.owner) && stored.generation >= lowest_valid =>
            {
                self.record.generation = stored.generation;
                self.record.is_takeover = stored.is_takeover;
            }
            _ => {
                self.record.generation = self.next_generation(records);
                claim_generation(self.id, records, &self.record)?;
            }
        }
        self.remember_generation()?;

        // A new location comes last, so that it has no record yet if one of the others fails.
        let mut locations: Vec<&Location> = records.locations.iter().collect();
        locations.sort_by_key(|location| location.latest.is_none());
        for location in locations {
            self.write_location(location)?;
        }
        Ok(())
    }

    fn write_location(&self, location: &Location) -> Result<()> {
        let record = &self.record;
        let mut current_parts = self.write_parts(location)?;
        let record_name = PartName::new(record.generation, parts::RECORD);
        let has_current_record = match &location.latest {
            Some(LatestRecord::Record(stored)) => stored.is_current(record),
            _ => false,
        };
        let has_current_copy = location.copy.as_ref().is_some_and(|copy| copy.is_current(record));
        if self.rewrite == Rewrite::All || !has_current_record || !has_current_copy {
            self.replace_record(location, &record_name)?;
        }
        current_parts.push(record_name);

        for name in &location.parts {
            if name.generation <= record.generation && !current_parts.contains(name) {
                location.store.remove(name)?;
            }
        }
        Ok(())
    }

    fn replace_record(&self, location: &Location, name: &PartName) -> Result<()> {
        let driver = self.worker.driver(&location.volume);
        let copy = json!(self.record);
        let bytes = encode(&self.record);
        let replaced = driver
            .write_spec_copy(self.id, &copy)
            .and_then(|()| location.store.write(name, &bytes, IfExists::Replace));
        let has_record = matches!(location.latest, Some(LatestRecord::Record(_)));
        let must_free_space =
            replaced.is_err() && has_record && space::is_full(self.worker, &location.volume);
        if !must_free_space {
            return replaced;
        }

        // A user frees a full storage by moving or removing a disk, which needs a new record.
        info!(vm = %self.id, "removing the copy of the spec, to free space for the owner record");
        driver.remove_spec_copy(self.id)?;
        location.store.write(name, &bytes, IfExists::Replace)?;
        driver.write_spec_copy(self.id, &copy)
    }

    /// Writes those parts of the record that a location lacks. Returns the names of all.
    fn write_parts(&self, location: &Location) -> Result<Vec<PartName>> {
        let record = &self.record;
        let mut names = Vec::new();
        if let Some(digest) = &record.secrets {
            let name = PartName::new(record.generation, parts::SECRETS_PREFIX.to_owned() + digest);
            if !location.parts.contains(&name) {
                self.write_secret_part(location, &name, &self.secrets)?;
            }
            names.push(name);
        }
        for snapshot in &record.snapshots {
            let name = PartName::new(record.generation, parts::snapshot_name(record, snapshot));
            if !location.parts.contains(&name)
                && let Some(saved) =
                    self.worker.state.read_json(self.id, &SavedVm::extension(snapshot))?
            {
                let bytes = parts::encode_snapshot(record, saved)?;
                self.write_secret_part(location, &name, &bytes)?;
            }
            names.push(name);
        }
        Ok(names)
    }

    fn write_secret_part(&self, location: &Location, name: &PartName, plain: &[u8]) -> Result<()> {
        let Some(key) = &self.key else {
            return location.store.write(name, plain, IfExists::Replace);
        };
        location.store.write(name, &key.encrypt(self.worker, self.id, plain)?, IfExists::Replace)
    }
}
