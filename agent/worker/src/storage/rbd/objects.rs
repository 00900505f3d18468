//! The commands on small objects in an image's pool, and on their keys (the object's *omap*).
//!
//! Each write is one atomic and durable request. Listing the objects of a pool would read all of its
//! placement groups, so peerage finds its data by keys.

use peerage_guest::vm::VmErrorKind;
use peerage_vm::Result;

use super::Rbd;
use crate::error::optional;

/// `rados` splits larger data into several requests. This exceeds anything that peerage writes.
const REQUEST_BYTES: &str = "33554432";

impl Rbd {
    fn rados(&self, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>> {
        let pool = format!("--pool={}", self.image.pool);
        self.run(&[&["rados", &pool], arguments].concat(), input)
    }

    /// Returns the keys of an object. A missing object has none.
    pub(crate) fn list_keys(&self, object: &str) -> Result<Vec<String>> {
        let output = optional(self.rados(&["listomapkeys", object], &[]))?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&output).lines().map(str::to_owned).collect())
    }

    /// Returns the addresses of the clients that watch an object. A missing object has none.
    pub(super) fn object_watchers(&self, object: &str) -> Result<Vec<String>> {
        let output = optional(self.rados(&["listwatchers", object], &[]))?.unwrap_or_default();
        // Each line is `watcher=ADDRESS client.ID cookie=NUMBER`.
        let text = String::from_utf8_lossy(&output);
        let addresses = text.split_whitespace().filter_map(|word| word.strip_prefix("watcher="));
        Ok(addresses.map(str::to_owned).collect())
    }

    pub(crate) fn read_key(&self, object: &str, key: &str) -> Result<Option<Vec<u8>>> {
        optional(self.rados(&["getomapval", object, key, "-"], &[]))
    }

    pub(crate) fn write_key(&self, object: &str, key: &str, value: &[u8]) -> Result<()> {
        self.rados(&["setomapval", object, key], value).map(drop)
    }

    pub(crate) fn remove_key(&self, object: &str, key: &str) -> Result<()> {
        optional(self.rados(&["rmomapkey", object, key], &[])).map(drop)
    }

    pub(crate) fn read_object(&self, object: &str) -> Result<Option<Vec<u8>>> {
        optional(self.rados(&["get", "-b", REQUEST_BYTES, object, "-"], &[]))
    }

    /// Creates an empty object, unless it exists.
    pub(super) fn create_object(&self, object: &str) -> Result<()> {
        if optional(self.rados(&["stat", object], &[]))?.is_some() {
            return Ok(());
        }
        match self.rados(&["create", object], &[]) {
            Err(error) if error.kind != VmErrorKind::Exists => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn replace_object(&self, object: &str, bytes: &[u8]) -> Result<()> {
        self.rados(&["put", "-b", REQUEST_BYTES, object, "-"], bytes).map(drop)
    }

    /// Appends to an object, which is created if necessary.
    pub(crate) fn append_to_object(&self, object: &str, bytes: &[u8]) -> Result<()> {
        self.rados(&["append", "-b", REQUEST_BYTES, object, "-"], bytes).map(drop)
    }

    pub(crate) fn remove_object(&self, object: &str) -> Result<()> {
        optional(self.rados(&["rm", "--force-full", object], &[])).map(drop)
    }
}
