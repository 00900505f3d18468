//! How libvirt and QEMU refer to an RBD image (libvirt's `formatdomain.rst`, QEMU's `block-core.json`).
//!
//! Two clusters can have pools of one name, so the [name of a source](crate::storage::DiskSource::name)
//! includes the cluster. Both programs show that only by the path of its configuration.

use peerage_guest::vm::CephLogin;
use roxmltree::Node;
use serde_json::Value;

use crate::spec::RbdImage;
use crate::xml::{Element, element, value};

impl RbdImage {
    /// Returns its name for users to read.
    pub fn path(&self) -> String {
        format!("rbd:{}/{}", self.pool, self.name)
    }

    pub(crate) fn source_name(&self) -> String {
        source_name(&self.fsid, &format!("{}/{}", self.pool, self.name))
    }

    /// Returns the `<source>` of a disk. It has neither the key nor the monitors.
    pub(crate) fn source_element(&self) -> Element {
        let login = CephLogin { fsid: &self.fsid, user: &self.user };
        let secret = element("secret").set("type", "ceph").set("usage", login.secret_usage());
        element("source")
            .set("protocol", "rbd")
            .set("name", format_args!("{}/{}", self.pool, self.name))
            .child(element("auth").set("username", &self.user).child(secret))
            .child(element("config").set("file", login.config_path()))
    }
}

fn source_name(fsid: &str, pool_and_image: &str) -> String {
    format!("rbd://{fsid}/{pool_and_image}")
}

/// Returns the name of the source of a `<disk>`, if that is an image in peerage's form.
pub(crate) fn parse_source(disk: Node<'_, '_>) -> Option<String> {
    let login = CephLogin::from_config_path(value(disk, "source/config@file")?)?;
    Some(source_name(login.fsid, value(disk, "source@name")?))
}

/// Returns the name of the source behind one of QEMU's `json:` file names, if that is such an image.
pub fn parse_qemu_file(file: &str) -> Option<String> {
    let options: Value = serde_json::from_str(file.strip_prefix("json:")?).ok()?;
    // A raw disk need not have a node for its format.
    let image = options.get("file").unwrap_or(&options);
    let login = CephLogin::from_config_path(image["conf"].as_str()?)?;
    let pool_and_image = format!("{}/{}", image["pool"].as_str()?, image["image"].as_str()?);
    Some(source_name(login.fsid, &pool_and_image))
}
