//! Searches the files in which libvirt keeps its domains.
//!
//! Asking libvirt about one domain takes several calls, which adds up on a host with many VMs. These
//! files serve only to rule domains out. Whatever is in doubt is left to libvirt.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The directory of the definitions.
pub(super) const DEFINITIONS: &str = "/etc/libvirt/qemu";

/// The directory with the status of each running domain.
pub(super) const STATUSES: &str = "/run/libvirt/qemu";

/// Returns whether the files of the domain `name` show that it names none of `paths`.
pub(super) fn rule_out(definitions: &Path, statuses: &Path, name: &str, paths: &[String]) -> bool {
    if !paths.iter().all(|path| path.chars().all(is_plain)) {
        return false;
    }

    // A volume of a pool has no path in the XML.
    let file = format!("{name}.xml");
    fs::read_to_string(definitions.join(&file)).is_ok_and(|xml| names_none(&xml, paths))
        && match fs::read_to_string(statuses.join(&file)) {
            Ok(xml) => names_none(&xml, paths),
            Err(error) => error.kind() == ErrorKind::NotFound && statuses.is_dir(),
        }
}

fn is_plain(c: char) -> bool {
    !c.is_control() && !"<>&'\"".contains(c)
}

fn names_none(xml: &str, paths: &[String]) -> bool {
    !xml.contains(" pool=") && !paths.iter().any(|path| xml.contains(path.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_is_ruled_out_only_if_its_files_are_conclusive() {
        let [definitions, statuses] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let rules_out =
            |path: &str| rule_out(definitions.path(), statuses.path(), "web", &[path.to_owned()]);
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
