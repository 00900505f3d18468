//! Spares the periodic check most of its requests to Ceph, each of which starts a program.
//!
//! A VM's *stamp* is a digest of what its last check has depended on: its files on this host, and a
//! number that changes whenever any host claims a VM in its pools. While the stamp is unchanged, the
//! check would find the same. It still runs every few minutes, for the sake of the blocklist.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerage_vm::Result;
use peerage_vm::spec::{VmSpec, Volume};
use peerage_vm::storage::VolumeLocation;
use serde_json::json;
use tracing::warn;

use super::local::{LocalIdentity, LocalOwnership};
use super::parts::encode_secrets;
use crate::state::Record;
use crate::storage::drivers::CLAIMS;
use crate::storage::rbd::Rbd;
use crate::worker::Worker;

const LIFETIME: Duration = Duration::from_secs(300);

/// The number of each pool that this worker has asked, or why it has got none.
#[derive(Default)]
pub(super) struct Stamps(BTreeMap<VolumeLocation, Result<Option<Vec<u8>>>>);

pub(super) struct Stamp {
    path: PathBuf,
    digest: String,
}

impl Stamps {
    /// Returns a VM's stamp as it is now, or `None` if it has owner records outside of Ceph.
    pub(super) fn read(
        &mut self,
        worker: &Worker,
        record: &Record,
        spec: &VmSpec,
    ) -> Result<Option<Stamp>> {
        let id = &spec.id;
        if !super::has_only_rbd_records(worker, spec) {
            return Ok(None);
        }

        let mut claims = Vec::new();
        for disk in &spec.disks {
            if let Volume::Rbd(image) = &disk.chain.volume {
                claims.push(
                    self.0
                        .entry(disk.volume_id().location)
                        .or_insert_with(|| Rbd::new(image)?.read_object(CLAIMS))
                        .clone()?,
                );
            }
        }
        let state = &worker.state;
        let inputs = json!([
            claims,
            record,
            state.extensions(id, "")?,
            LocalOwnership::read(state, id)?,
            LocalIdentity::of_worker(worker)?,
            blake3::hash(&encode_secrets(worker, spec)?).to_string(),
            worker.context.record_keys.current,
        ]);
        let path = Path::new(worker.system.runtime_dir()).join("peerage-checks").join(id.as_str());
        Ok(Some(Stamp { path, digest: blake3::hash(inputs.to_string().as_bytes()).to_string() }))
    }
}

impl Stamp {
    /// Returns whether a recent check has had the same stamp.
    pub(super) fn is_checked(&self) -> bool {
        let age =
            fs::metadata(&self.path).ok().and_then(|file| file.modified().ok()?.elapsed().ok());
        age.is_some_and(|age| age < LIFETIME)
            && fs::read_to_string(&self.path).is_ok_and(|stored| stored == self.digest)
    }

    /// Notes that a check has found nothing. Without the note, the next check is only repeated.
    pub(super) fn store(&self) {
        let created = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = created.and_then(|()| fs::write(&self.path, &self.digest)) {
            warn!(%error, "cannot note the check of an owner record");
        }
    }
}
