//! Reads the files in which libvirt keeps its domains.
//!
//! Asking libvirt about one domain takes several calls, which adds up on a host with many VMs. Whatever
//! is in doubt is left to libvirt.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The directory of the definitions.
pub(super) const DEFINITIONS: &str = "/etc/libvirt/qemu";

/// The directory with the status of each running domain.
pub(super) const STATUSES: &str = "/run/libvirt/qemu";

/// Returns the definition of the domain `name`, and its status if it runs. Returns `None` if a file
/// is in doubt.
pub(super) fn read(definitions: &Path, statuses: &Path, name: &str) -> Option<Vec<String>> {
    let file = format!("{name}.xml");
    let definition = fs::read_to_string(definitions.join(&file)).ok()?;
    match fs::read_to_string(statuses.join(&file)) {
        Ok(status) => Some(vec![definition, status]),
        Err(error) if error.kind() == ErrorKind::NotFound && statuses.is_dir() => {
            Some(vec![definition])
        }
        Err(_) => None,
    }
}

/// Returns whether the files of a domain show that it names none of `paths`.
pub(super) fn rule_out(documents: &[String], paths: &[String]) -> bool {
    paths.iter().all(|path| path.chars().all(is_plain))
        && documents.iter().all(|xml| names_none(xml, paths))
}

fn is_plain(c: char) -> bool {
    !c.is_control() && !"<>&'\"".contains(c)
}

fn names_none(xml: &str, paths: &[String]) -> bool {
    // A volume of a pool has no path in the XML.
    !xml.contains(" pool=") && !paths.iter().any(|path| xml.contains(path.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_is_ruled_out_only_if_its_files_are_conclusive() {
        let [definitions, statuses] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let rules_out = |path: &str| {
            let documents = read(definitions.path(), statuses.path(), "web");
            documents.is_some_and(|documents| rule_out(&documents, &[path.to_owned()]))
        };
        assert!(!rules_out("/mnt/a.qcow2"));

        let definition = "<source file='/mnt/a.qcow2'/><source file='/mnt/r&amp;d.qcow2'/>";
        fs::write(definitions.path().join("web.xml"), definition).unwrap();
        assert!(!rules_out("/mnt/a.qcow2"));
        assert!(!rules_out("/mnt/r&d.qcow2"));
        assert!(rules_out("/mnt/b.qcow2"));

        for source in ["<source file='/mnt/b.qcow2'/>", "<source pool='vms' volume='b.qcow2'/>"] {
            fs::write(statuses.path().join("web.xml"), source).unwrap();
            assert!(!rules_out("/mnt/b.qcow2"), "{source}");
        }
    }
}
