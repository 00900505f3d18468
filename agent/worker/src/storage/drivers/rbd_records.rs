//! The owner records and the markers in an RBD pool. These objects are a stored format:
//!
//! | object | contents |
//! | --- | --- |
//! | `peerage.vms` | A key for each VM, with its spec copy. |
//! | `peerage.vm.UUID` | A key `part GENERATION NAME` for each part, and those of the VM's clients. |
//! | `peerage.vm.UUID.GENERATION` | The part `owner`, whose key is empty. |
//! | `peerage.claims` | A random number, which changes after each new generation of any VM. |
//! | `peerage.markers` | A key for each marker, with the time of its creation. |
//!
//! `rados` cannot create an object with contents unless it exists. So hosts that compete for a
//! generation append their records to its object, each with a zero byte at its end, and the first wins.

use std::cell::RefCell;
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_vm::spec::RbdImage;
use peerage_vm::{Result, fail};

use crate::storage::rbd::Rbd;
use crate::storage_driver::{IfExists, MarkerStore, OWNER_PART, PartName, RecordStore};
use crate::worker::now_ms;

pub(super) const SPEC_COPIES: &str = "peerage.vms";
pub(crate) const CLAIMS: &str = "peerage.claims";
const MARKERS: &str = "peerage.markers";

pub(crate) fn vm_object(vm: &VmId) -> String {
    format!("peerage.vm.{vm}")
}

pub(super) struct RecordObjects {
    /// Any image in the pool.
    image: RbdImage,
    object: String,
    /// The record that [`RecordStore::names`] has just read, which its caller reads next.
    last_record: RefCell<Option<(PartName, Vec<u8>)>>,
}

impl RecordObjects {
    pub(super) fn new(image: &RbdImage, vm: &VmId) -> Self {
        Self { image: image.clone(), object: vm_object(vm), last_record: RefCell::default() }
    }

    fn record_object(&self, name: &PartName) -> String {
        format!("{}.{}", self.object, name.generation)
    }

    fn read_record(&self, rbd: &Rbd, name: &PartName) -> Result<Option<Vec<u8>>> {
        let Some(records) = rbd.read_object(&self.record_object(name))? else { return Ok(None) };
        let first_record = records.split(|byte| *byte == 0).next();
        Ok(first_record.map(<[u8]>::to_vec))
    }

    fn claim(&self, rbd: &Rbd, name: &PartName, bytes: &[u8]) -> Result<()> {
        let object = self.record_object(name);
        rbd.append_to_object(&object, &[bytes, &[0]].concat())?;
        if self.read_record(rbd, name)?.as_deref() != Some(bytes) {
            fail!(Exists, "{path} already exists", path = object);
        }
        Ok(())
    }
}

fn part_key(PartName { generation, part }: &PartName) -> String {
    format!("part {generation} {part}")
}

fn parse_part_key(key: &str) -> Option<PartName> {
    let (generation, part) = key.strip_prefix("part ")?.split_once(' ')?;
    // The smaller type keeps a forged number from overflowing.
    let generation: u32 = generation.parse().ok()?;
    Some(PartName::new(generation.into(), part))
}

impl RecordStore for RecordObjects {
    fn names(&self) -> Result<Vec<PartName>> {
        let rbd = Rbd::new(&self.image)?;
        let keys = rbd.list_keys(&self.object)?;
        let mut names: Vec<PartName> = keys.iter().filter_map(|key| parse_part_key(key)).collect();
        names.sort();

        // A record's key is written before its object. Until that exists, the generation is free.
        while let Some(position) = names.iter().rposition(|name| name.part == OWNER_PART) {
            if let Some(bytes) = self.read_record(&rbd, &names[position])? {
                self.last_record.replace(Some((names[position].clone(), bytes)));
                break;
            }
            names.remove(position);
        }
        Ok(names)
    }

    fn read(&self, name: &PartName) -> Result<Option<Vec<u8>>> {
        if let Some((_, bytes)) = self.last_record.take().filter(|(last, _)| last == name) {
            return Ok(Some(bytes));
        }
        let rbd = Rbd::new(&self.image)?;
        if name.part == OWNER_PART {
            self.read_record(&rbd, name)
        } else {
            rbd.read_key(&self.object, &part_key(name))
        }
    }

    fn write(&self, name: &PartName, bytes: &[u8], if_exists: IfExists) -> Result<()> {
        self.last_record.replace(None);
        let rbd = Rbd::new(&self.image)?;
        if name.part != OWNER_PART {
            return rbd.write_key(&self.object, &part_key(name), bytes);
        }

        rbd.write_key(&self.object, &part_key(name), &[])?;
        match if_exists {
            IfExists::Replace => {
                rbd.replace_object(&self.record_object(name), &[bytes, &[0]].concat())
            }
            IfExists::Fail => {
                let claimed = self.claim(&rbd, name, bytes);
                // This also follows a failure, which may be the retry of a claim that has succeeded.
                rbd.replace_object(CLAIMS, rand::random::<u64>().to_string().as_bytes())?;
                claimed
            }
        }
    }

    fn remove(&self, name: &PartName) -> Result<()> {
        self.last_record.replace(None);
        let rbd = Rbd::new(&self.image)?;
        if name.part == OWNER_PART {
            rbd.remove_object(&self.record_object(name))?;
        }
        rbd.remove_key(&self.object, &part_key(name))
    }
}

/// The markers in the pool of an image.
pub(super) struct MarkerKeys(pub(super) RbdImage);

impl MarkerStore for MarkerKeys {
    fn create(&self, name: &str) -> Result<()> {
        Rbd::new(&self.0)?.write_key(MARKERS, name, now_ms().to_string().as_bytes())
    }

    fn sync(&self, _name: &str) -> Result<()> {
        // Ceph acknowledges a write only once it is durable.
        Ok(())
    }

    fn exists(&self, name: &str) -> Result<bool> {
        Ok(Rbd::new(&self.0)?.read_key(MARKERS, name)?.is_some())
    }

    fn remove(&self, name: &str) -> Result<()> {
        Rbd::new(&self.0)?.remove_key(MARKERS, name)
    }

    fn names(&self) -> Result<Vec<String>> {
        let mut names = Rbd::new(&self.0)?.list_keys(MARKERS)?;
        // They become arguments of `rados`, and other hosts can write them.
        names.retain(|name| !name.starts_with('-'));
        Ok(names)
    }

    fn age(&self, name: &str) -> Option<Duration> {
        let value = Rbd::new(&self.0).ok()?.read_key(MARKERS, name).ok()??;
        let created_ms: u64 = str::from_utf8(&value).ok()?.parse().ok()?;
        Some(Duration::from_millis(now_ms().checked_sub(created_ms)?))
    }

    fn path(&self, name: &str) -> String {
        format!("the key {name} of the object {MARKERS} in the pool {}", self.0.pool)
    }
}
