//! Moves issued certificates, with their private keys, from a backup into a new cluster.

use peerage_crdt::{Edit, Path, Replica};
use peerage_types::sealing::Envelope;
use rand::CryptoRng;

use super::{Entry, Issued, Material, Record, Slot};

/// A certificate that has been issued or imported, as a replica stores it.
#[derive(Debug, Clone)]
pub struct StoredCertificate {
    /// Identifies the certificate.
    pub slot: Slot,
    /// The certificate's details.
    pub issued: Issued,
    material: Material,
    record: Record,
}

impl StoredCertificate {
    /// Returns the current certificate of every record that has one.
    pub fn all(replica: &Replica) -> impl Iterator<Item = Self> {
        replica.documents(Path::CERT_RECORDS).filter_map(|(path, document)| {
            let mut record = Record::from_document(document);
            let issued = record.issued.take()?;
            let material = Material::of(document, &issued.key.id).unwrap_or_default();
            Some(Self { slot: Slot::from_path(path)?, issued, material, record })
        })
    }

    /// Decrypts the private key, in PEM. Returns `None` for a per-node certificate, whose key is
    /// not in the replica, and if the replica's node is not among the key's recipients.
    pub fn open_key(&self, replica: &Replica) -> Option<String> {
        let path = self.slot.path();
        let location = Material::key_location(replica.datacenter(), &path);
        self.material.key.as_ref()?.open(location, &replica.node_id(), replica.keyring().own())
    }

    /// Returns the edit that stores this shared certificate in a new cluster, with `key` encrypted
    /// for its only member. A revocation and the usage of the CA's rate limits are kept.
    pub fn restore_edit(
        self,
        key: &str,
        replica: &Replica,
        rng: &mut impl CryptoRng,
    ) -> (Path, Edit) {
        let Self { slot, mut issued, material, record } = self;
        let path = slot.path();
        let me = replica.node_id();
        let location = Material::key_location(replica.datacenter(), &path);
        let key = Envelope::seal(location, key, [(me, replica.keyring().own().public())], rng);
        issued.key.nodes = [me].into();
        let issued = Entry::Issued(issued.into(), Material { key: Some(key), ..material });
        let entries = [issued, Entry::Spent(record.spent), Entry::Renew(record.renew)];
        slot.edit(entries.into_iter().chain(record.revocation.map(Entry::Revocation)))
    }
}
