//! Finds the files and block devices that a `VMID.conf` names (`filesystem_path` in pve-storage).

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use peerage_api::guests::import::LocalVm;
use peerage_api::guests::import::pve_config::{CONFIG_BYTES_MAX, PveConfig, parse_flag};
use peerage_api::{ApiError, ErrorCode};

use super::ConfigDir;
use super::syntax::{Section, split_properties};
use crate::client::https::usage_error;
use crate::client::source::decode;
use crate::images::upload::read_error;
use crate::import::report::Report;

/// A configuration is at `nodes/NODE/qemu-server/VMID.conf`, or nearer to storage.cfg.
const DIRECTORY_LEVELS: usize = 4;

/// The sections of storage.cfg.
pub(super) struct Storages(Vec<Section>);

impl Storages {
    /// Reads them. `import proxmox` reports what is wrong with the file.
    pub(super) fn read(dir: &ConfigDir) -> Self {
        let is_dry_run = true;
        let mut discarded_report = Report::new(is_dry_run);
        Self(dir.sections("storage.cfg", &mut discarded_report))
    }

    /// Returns whether all nodes see the same data under a volume's name.
    fn is_shared(&self, volume: &str) -> bool {
        let id = volume.split_once(':').unwrap_or_default().0;
        let Some(section) = self.0.iter().find(|section| section.id == id) else { return false };
        matches!(section.kind.as_str(), "nfs" | "cifs" | "cephfs" | "glusterfs")
            || section.last("shared").is_some_and(|flag| parse_flag(flag) != Some(false))
    }

    /// Returns where Proxmox VE has a volume such as `local-lvm:vm-100-disk-0`, if that is a path.
    pub(super) fn path_of(&self, volume: &str) -> Option<PathBuf> {
        if volume.starts_with('/') {
            return Some(volume.into());
        }
        if volume.contains("..") {
            return None;
        }
        let (id, name) = volume.split_once(':')?;
        let section = self.0.iter().find(|section| section.id == id);
        // The name of a linked clone starts with that of its base.
        let mut parts = name.rsplit('/');
        let file = parts.next()?;
        let kind = match section {
            Some(section) => section.kind.as_str(),
            None if id == "local" => "dir",
            None => return None,
        };
        let path = match kind {
            "lvm" | "lvmthin" => format!("/dev/{}/{file}", section?.last("vgname")?),
            "zfspool" => format!("/dev/zvol/{}/{file}", section?.last("pool")?),
            "dir" | "btrfs" | "nfs" | "cifs" | "cephfs" | "glusterfs" => {
                file_path(section, id, kind, parts.next()?, file)
            }
            _ => return None,
        };
        Some(path.into())
    }
}

/// Returns the path of a volume on the file storage `id`. `owner` is a VMID, or `iso`.
fn file_path(section: Option<&Section>, id: &str, kind: &str, owner: &str, file: &str) -> String {
    let default_root =
        if id == "local" { "/var/lib/vz".to_owned() } else { format!("/mnt/pve/{id}") };
    let root = section.and_then(|section| section.last("path")).unwrap_or(&default_root);
    let (content, default) =
        if owner == "iso" { ("iso", "template/iso") } else { ("images", "images") };
    let content_dirs = section.and_then(|section| section.last("content-dirs")).unwrap_or_default();
    let configured = split_properties(content_dirs, "").find(|(key, _)| *key == content);
    let directory = configured.map_or(default, |(_, path)| path);

    match file.strip_suffix(".raw") {
        _ if owner == "iso" => format!("{root}/{directory}/{file}"),
        Some(stem) if kind == "btrfs" => format!("{root}/{directory}/{owner}/{stem}/disk.raw"),
        _ => format!("{root}/{directory}/{owner}/{file}"),
    }
}

/// Reads a configuration, and finds its volumes, except those that are `named` or `dropped`.
/// `node` is the name of this node.
pub(crate) fn read_local_vm(
    path: &Path,
    node: &str,
    named: &[(String, PathBuf)],
    dropped: &[String],
) -> Result<LocalVm, ApiError> {
    let path = &fs::canonicalize(path).map_err(|error| read_error(path, &error))?;
    let mut bytes = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(CONFIG_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| read_error(path, &error))? > CONFIG_BYTES_MAX {
        return Err(usage_error("this is not the configuration of a Proxmox VE VM"));
    }
    let text = decode(path, &bytes)?;
    let config = PveConfig::parse(&text).map_err(|why| usage_error(why.message))?;
    let volumes = config.volumes();
    if let Some((key, _)) = named.iter().find(|(key, _)| !volumes.contains_key(key)) {
        let keys: Vec<String> = volumes.into_keys().collect();
        return Err(usage_error(format!("the VM has no disk {key}; it has: {}", keys.join(", "))));
    }

    let mut directories = path.ancestors().skip(1).take(DIRECTORY_LEVELS);
    let root = directories.find(|directory| directory.join("storage.cfg").exists());
    let dir = ConfigDir(root.or(path.parent()).unwrap_or(path).into());
    let storages = Storages::read(&dir);
    let file_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // Proxmox VE creates that directory with the first rule, and a copy of /etc/pve may lack it.
    let is_complete = dir.0.join("firewall").exists() || dir.0.join(".vmlist").exists();
    let mut firewall = config.vmid(&file_name).filter(|_| is_complete).map(|_| String::new());
    for place in ["firewall/", ""] {
        let Some(name) = config.vmid(&file_name).map(|vmid| format!("{place}{vmid}.fw")) else {
            break;
        };
        if dir.0.join(&name).exists() {
            firewall = Some(
                dir.read(&name)
                    .map_err(|error| usage_error(format!("cannot read {name}: {error}")))?,
            );
        }
    }

    let other_node = node_of(path).filter(|owner| !owner.eq_ignore_ascii_case(node));
    let mut vm = LocalVm { file_name, config: text, firewall, ..LocalVm::default() };
    for (key, volume) in volumes.into_iter().filter(|(key, _)| !dropped.contains(key)) {
        let found = match named.iter().rfind(|(other, _)| *other == key) {
            Some((_, given)) => std::path::absolute(given).ok(),
            None => match find_beside(path, &volume) {
                Some(beside) => Some(beside),
                None => find_on_storage(&storages, &key, &volume, other_node)?,
            },
        };
        let Some(found) = found else {
            let error =
                ApiError::new(ErrorCode::NotFound, format!("cannot find {key}, which is {volume}"));
            return Err(error.hint(format!(
                "name its file or device with --disk {key}=PATH, put it or storage.cfg beside \
                 the configuration, or import a vzdump archive"
            )));
        };
        // Volumes on two storages can have the same name.
        let found = found.to_string_lossy().into_owned();
        if let Some((other, _)) = vm.volumes.iter().find(|(_, other)| **other == found) {
            return Err(usage_error(format!(
                "{other} and {key} are both {found}: name each with --disk KEY=PATH"
            )));
        }
        vm.volumes.insert(key, found);
    }
    Ok(vm)
}

/// Returns the node of a configuration at `nodes/NODE/qemu-server/VMID.conf`.
fn node_of(config: &Path) -> Option<&str> {
    let directory = config.ancestors().nth(2)?;
    if !directory.parent()?.ends_with("nodes") {
        return None;
    }
    directory.file_name()?.to_str()
}

/// Returns a volume's path, unless the volume is local to `other_node`. What this host has under that
/// path can be an outdated replica of ZFS.
fn find_on_storage(
    storages: &Storages,
    key: &str,
    volume: &str,
    other_node: Option<&str>,
) -> Result<Option<PathBuf>, ApiError> {
    let Some(path) = storages.path_of(volume) else { return Ok(None) };
    let Some(node) = other_node.filter(|_| !storages.is_shared(volume)) else {
        return Ok(Some(path));
    };
    let message =
        format!("{key} is on a local storage of {node}, so this host may have only an old copy");
    Err(ApiError::new(ErrorCode::Refused, message).hint(format!(
        "import the VM on {node}, or from a vzdump archive; if this host has the current disk, add \
         --disk {key}={}",
        path.display()
    )))
}

/// Returns the file with a volume's name in the directory of the configuration.
fn find_beside(config: &Path, volume: &str) -> Option<PathBuf> {
    let name = volume.rsplit(['/', ':']).next()?;
    let candidates =
        ["", ".raw", ".qcow2"].map(|extension| config.with_file_name(format!("{name}{extension}")));
    candidates.into_iter().find(|path| path.is_file())
}
