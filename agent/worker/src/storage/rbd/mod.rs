//! Manages RBD images and the objects beside them, through Ceph's programs (rbd(8), rados(8)).

pub(crate) mod blocklist;
mod images;
mod location;
mod objects;
mod writer;

use std::fs::File;

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_helper::storage::ceph::{
    CephClient, CephConnection, CephError, CephErrorKind, CephPool,
};
use peerage_vm::spec::RbdImage;
use peerage_vm::{Result, fail};

pub(crate) use self::location::new_image;
pub(crate) use self::writer::ImageWriter;
use crate::error::AtPath as _;

/// An image, which need not exist, with this host's connection to its cluster.
pub(crate) struct Rbd {
    pub(crate) image: RbdImage,
    connection: CephConnection,
    client: CephClient,
}

impl Rbd {
    /// Finds the connection, without touching the cluster.
    pub(crate) fn new(image: &RbdImage) -> Result<Self> {
        let Some(connection) = CephConnection::of_cluster(&image.fsid, &image.storage) else {
            fail!(
                Refused,
                "this node has no active storage on the Ceph cluster {fsid}, which has {path}: see \
                 `peerage storage list`",
                fsid = image.fsid,
                path = image.path()
            );
        };
        let image = RbdImage { user: connection.user.clone(), ..image.clone() };
        Ok(Self { image, client: connection.client(), connection })
    }

    /// Opens the configuration with which qemu-img reaches the image. It has the key.
    pub(crate) fn open_config(&self) -> Result<File> {
        let path = self.connection.path();
        File::open(&path).at(path.display())
    }

    /// Gives libvirt the monitors and the key. The hook must not call this.
    pub(crate) fn register_with_libvirt(&self) -> Result<()> {
        self.connection.register_with_libvirt().map_err(|why| VmErrorKind::Failed.error(why))
    }

    /// Returns the free bytes in the pool. Refuses a pool that is full.
    pub(crate) fn free_bytes(&self) -> Result<u64> {
        let pool = self.read_pool().map_err(|error| self.convert(error))?;
        if pool.is_full {
            let storage = &self.image.storage;
            fail!(
                Refused,
                "the storage {storage} is full: free some space, or extend its pool or its quota"
            );
        }
        Ok(pool.usage.total.unwrap_or(0).saturating_sub(pool.usage.used.unwrap_or(0)))
    }

    fn read_pool(&self) -> std::result::Result<CephPool, CephError> {
        CephPool::read(&self.client, &self.image.pool, self.image.data_pool.as_deref())
    }

    fn run(&self, argv: &[&str], input: &[u8]) -> Result<Vec<u8>> {
        self.client.run(argv, input).map_err(|error| self.convert(error))
    }

    fn query<T: serde::de::DeserializeOwned>(&self, argv: &[&str]) -> Result<T> {
        self.client.query(argv).map_err(|error| self.convert(error))
    }

    /// Only an answer of the pool becomes `NotFound`.
    fn convert(&self, error: CephError) -> VmError {
        let storage = &self.image.storage;
        let path = self.image.path();
        let (kind, message) = match error.kind {
            CephErrorKind::NotFound => (VmErrorKind::NotFound, format!("{path} does not exist")),
            CephErrorKind::Exists => (VmErrorKind::Exists, format!("{path} already exists")),
            CephErrorKind::Busy => {
                (VmErrorKind::Busy, format!("{path} is open in another process: see `rbd status`"))
            }
            CephErrorKind::NoMonitors => (
                VmErrorKind::Failed,
                format!(
                    "the storage {storage} is unreachable: its monitors do not answer, or reject the key"
                ),
            ),
            CephErrorKind::TimedOut => (VmErrorKind::Failed, self.explain_timeout()),
            CephErrorKind::Denied => (
                VmErrorKind::NotAllowed,
                format!(
                    "the Ceph user {user} lacks a capability ({error}): see `peerage guide vm-disks`",
                    user = self.image.user
                ),
            ),
            CephErrorKind::Other => {
                (VmErrorKind::Failed, format!("the storage {storage} has failed: {error}"))
            }
        };
        kind.error(message)
    }

    /// A full pool lets writes wait, just like one whose OSDs are down.
    fn explain_timeout(&self) -> String {
        let storage = &self.image.storage;
        if self.read_pool().is_ok_and(|pool| pool.is_full) {
            format!(
                "the storage {storage} is full: free some space, or extend its pool or its quota"
            )
        } else {
            format!("the storage {storage} is unreachable: see `ceph health detail`")
        }
    }
}
