//! Disks that a definition names by a storage pool of libvirt and a volume, as Terraform's do.

use crate::Result;
use crate::xml::{escape, parse, select};

/// Adds the attribute `file` to the source of each such disk, so that it is read like any other.
/// libvirt ignores that attribute. `find_path` gets the pool and the volume.
///
/// # Errors
/// The XML is not well-formed.
pub fn with_volume_paths(
    xml: &str,
    find_path: impl Fn(&str, &str) -> Option<String>,
) -> Result<String> {
    let mut result = xml.to_owned();
    if !xml.contains(" pool=") {
        return Ok(result);
    }

    let document = parse(xml)?;
    for source in select(document.root_element(), "devices/disk/source").iter().rev() {
        if let Some(pool) = source.attribute_node("pool")
            && let Some(volume) = source.attribute("volume")
            && let Some(path) = find_path(pool.value(), volume)
            && path.starts_with('/')
        {
            result.insert_str(pool.range().start, &format!("file='{}' ", escape(path)));
        }
    }
    Ok(result)
}
