//! Storages that are directories, and the systemd units that mount them (systemd.mount(5)).
//!
//! The helper generates units from the settings as root, so every part is validated here: no value
//! can inject a line into the unit, refer to a host file, or enable setuid programs on the share.

use std::collections::BTreeMap;
use std::path::Path;

use peerage_settings::field_problem::FieldProblem;
use peerage_types::address::bracketed;
use serde::{Deserialize, Serialize};

use super::volume::ceph_key;
use super::word::check_word;

/// Prefix of the first line of generated units. The storage name follows.
const UNIT_HEADER: &str = "# peerage writes this unit for the document storage/";

/// Timeout for systemd to mount or unmount, in seconds.
pub const MOUNT_SECONDS: u64 = 30;

/// Allowed mount options, with or without a value (nfs(5), mount.cifs(8), mount(8)).
const OPTIONS: &str = "ac acdirmax acdirmin acl acregmax acregmin actimeo async cache cto dir_mode echo_interval \
    file_mode forcegid forceuid fsc gid hard intr iocharset local_lock lock lookupcache max_channels mfsymlinks \
    minorversion mountport mountproto multichannel nconnect nfsvers noac noacl noatime nobrl nocto nodev nodfs \
    nodiratime noexec nolock noperm nordirplus noresvport noserverino nosharecache nosuid nounix port proto rdma \
    relatime retrans ro rsize rw seal sec serverino soft softerr softreval sync tcp timeo udp uid vers wsize xprtsec \
    atime diratime exec nofsc nointr rdirplus resvport sharecache strictatime";

/// Options from fstab that say what every unit does anyway. They are accepted, and left out.
const IMPLIED_OPTIONS: [&str; 7] = ["_netdev", "auto", "bg", "defaults", "fg", "nofail", "nouser"];

/// The content types that are of no use on a read-only storage.
const WRITTEN_CONTENT: [&str; 3] = ["backup", "images", "rootdir"];

/// The content types whose files QEMU opens.
const QEMU_CONTENT: [&str; 3] = ["images", "import", "iso"];

/// The options that decide which users of the host can use an SMB share. SMB ignores the modes of
/// files, and without these options, Linux shows them all as 0755.
const SMB_ACCESS_OPTIONS: [&str; 3] = ["file_mode", "dir_mode", "uid"];

/// The units that start guests at boot. Storages are ordered before them.
pub const GUEST_UNITS: &str = "libvirtd.service virtqemud.service libvirt-guests.service docker.service \
    podman-restart.service incus.service lxd.service lxc.service pve-guests.service";

const BACKUP_DIR: &str = "dump";

/// The subdirectory for each content type, following Proxmox VE's storage layout.
const CONTENT_DIRS: [(&str, &str); 7] = [
    ("backup", BACKUP_DIR),
    ("images", "images"),
    ("import", "import"),
    ("iso", "template/iso"),
    ("rootdir", "private"),
    ("snippets", "snippets"),
    ("vztmpl", "template/cache"),
];

/// A document under `storage/`, with its secrets decrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Storage {
    /// The storage's directory on the host.
    pub path: String,
    /// Whether to create that directory if it is missing.
    #[serde(default)]
    pub create_base_path: bool,
    #[serde(default)]
    create_subdirs: bool,
    #[serde(default)]
    content: Vec<String>,
    #[serde(default)]
    content_dirs: BTreeMap<String, String>,
    #[serde(default)]
    options: String,
    #[serde(flatten)]
    source: Source,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Source {
    Dir {
        is_mountpoint: String,
    },
    Btrfs {
        is_mountpoint: String,
    },
    Cephfs {
        #[serde(default)]
        monhost: Vec<String>,
        username: String,
        keyring: Option<String>,
        #[serde(rename = "fs-name")]
        fs_name: Option<String>,
        subdir: Option<String>,
    },
    Nfs {
        server: String,
        export: String,
    },
    Cifs {
        server: String,
        share: String,
        subdir: Option<String>,
        username: Option<String>,
        password: Option<String>,
        domain: Option<String>,
        smbversion: String,
    },
}

/// The validated mount unit and directories that a storage needs on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The storage's directory, without a trailing slash.
    pub path: String,
    /// The unit that mounts the storage; `None` for a local directory.
    pub unit: Option<MountUnit>,
    /// A path that must be mounted before anything is written.
    pub mount_point: Option<String>,
    /// The subdirectories to create.
    pub folders: Vec<String>,
}

/// A mount unit of systemd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountUnit {
    /// The unit's file name.
    pub name: String,
    /// The contents of the unit file.
    pub text: String,
    /// The contents of the credentials file, which only root may read.
    pub credentials: Option<String>,
}

impl MountUnit {
    /// Extracts the storage name and mount point from a unit file, or returns `None` if peerage did
    /// not write it.
    pub fn storage_of(text: &str) -> Option<(&str, &str)> {
        let id = text.lines().next()?.strip_prefix(UNIT_HEADER)?;
        Some((id, text.lines().find_map(|line| line.strip_prefix("Where="))?))
    }

    /// Compares the unit with the text of the unit with which the storage was mounted.
    pub fn compare_with_active(&self, active_text: &str) -> MountMatch {
        let wanted = mount_settings(&self.text);
        let active = mount_settings(active_text);
        if wanted == active {
            return MountMatch::Same;
        }

        // Leave out the access options that the active mount does not set at all.
        let mut without_added = wanted;
        without_added.retain(|setting| {
            let name = option_name(setting);
            !SMB_ACCESS_OPTIONS.contains(&name)
                || active.iter().any(|other| option_name(other) == name)
        });
        if without_added == active { MountMatch::LacksAccessOptions } else { MountMatch::Outdated }
    }
}

/// How an active mount relates to its storage's unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountMatch {
    /// It has the unit's settings.
    Same,
    /// It is the same SMB share, and lacks only options that limit the access of the host's users.
    LacksAccessOptions,
    /// It differs in another way.
    Outdated,
}

/// Returns the lines and the options of a unit's `[Mount]` section, which is all that an active mount
/// depends on.
fn mount_settings(unit_text: &str) -> Vec<&str> {
    let section = unit_text.split("\n\n").find(|section| section.starts_with("[Mount]\n"));
    let mut settings = Vec::new();
    for line in section.unwrap_or_default().lines() {
        match line.strip_prefix("Options=") {
            Some(options) => settings.extend(options.split(',')),
            None => settings.push(line),
        }
    }
    settings
}

fn option_name(option: &str) -> &str {
    option.split('=').next().unwrap_or_default().trim()
}

impl Storage {
    /// The storage types that version 0.1 set up. A `[storage]` table allows these unless it lists
    /// others.
    pub const TYPES: [&str; 3] = ["cifs", "dir", "nfs"];

    /// Returns the name of its type.
    pub fn type_name(&self) -> &'static str {
        match self.source {
            Source::Dir { .. } => "dir",
            Source::Btrfs { .. } => "btrfs",
            Source::Cephfs { .. } => "cephfs",
            Source::Nfs { .. } => "nfs",
            Source::Cifs { .. } => "cifs",
        }
    }

    /// Returns the host and the TCP port of its NFS or SMB server.
    pub fn server(&self) -> Option<(&str, u16)> {
        let (server, usual_port) = match &self.source {
            Source::Nfs { server, .. } => (server, 2049),
            Source::Cifs { server, .. } => (server, 445),
            _ => return None,
        };
        let port = self
            .options
            .split(',')
            .find_map(|option| option.trim().strip_prefix("port=")?.parse().ok());
        Some((server, port.unwrap_or(usual_port)))
    }

    /// Returns whether its options ask for a read-only mount.
    pub fn is_read_only(&self) -> bool {
        self.options.split(',').any(|option| option.trim() == "ro")
    }

    /// Returns whether it holds content that must be written.
    pub fn needs_writes(&self) -> bool {
        !self.is_read_only()
            && self.content.iter().any(|content| WRITTEN_CONTENT.contains(&content.as_str()))
    }

    /// Makes QEMU's user the owner of an SMB share whose files QEMU opens, unless the options name an
    /// owner.
    pub fn give_share_to_qemu(&mut self, uid: u32) {
        let is_smb = matches!(self.source, Source::Cifs { .. });
        let is_for_qemu = self.content.iter().any(|kind| QEMU_CONTENT.contains(&kind.as_str()));
        if is_smb && is_for_qemu && !self.has_option("uid") {
            self.options += &format!(",uid={uid}");
        }
    }

    fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option_name(option) == name)
    }

    /// Returns the subdirectory for backups.
    ///
    /// # Errors
    /// If `content-dirs` names an invalid one.
    pub fn backup_directory(&self) -> Result<&str, FieldProblem> {
        self.content_dir("backup", BACKUP_DIR)
    }

    fn content_dir<'s>(&'s self, kind: &str, default: &'s str) -> Result<&'s str, FieldProblem> {
        validate_path("content-dirs", self.content_dirs.get(kind).map_or(default, String::as_str))
    }

    /// Returns the host layout of the storage `id`. `credentials` is the path of its credentials
    /// file.
    ///
    /// # Errors
    /// The invalid field and its allowed values. The message never quotes a password.
    pub fn layout(&self, id: &str, credentials: &Path) -> Result<Layout, FieldProblem> {
        if !is_plain_name(id) {
            return Err(FieldProblem::at("name", format!("{id:?} is not a valid storage name")));
        }
        let path = format!("/{}", validate_path("path", &self.path)?);
        let mount_point = match &self.source {
            Source::Dir { is_mountpoint } | Source::Btrfs { is_mountpoint } => {
                match is_mountpoint.as_str() {
                    "no" | "false" | "0" => None,
                    "yes" | "true" | "1" => Some(path.clone()),
                    other => Some(format!("/{}", validate_path("is_mountpoint", other)?)),
                }
            }
            _ => Some(path.clone()),
        };
        let mut folders = Vec::new();
        if self.create_subdirs && !self.is_read_only() {
            for (kind, default) in CONTENT_DIRS {
                if self.content.iter().any(|content| content == kind) {
                    folders.push(self.content_dir(kind, default)?.to_owned());
                }
            }
        }
        let unit = self.render_mount_unit(id, &path, credentials)?;
        Ok(Layout { path, unit, mount_point, folders })
    }

    fn render_mount_unit(
        &self,
        id: &str,
        path: &str,
        credentials_file: &Path,
    ) -> Result<Option<MountUnit>, FieldProblem> {
        let mut options = Vec::new();
        for option in self.options.split(',').map(str::trim) {
            if !option.is_empty() && !IMPLIED_OPTIONS.contains(&option) {
                options.push(validate_option("options", option)?);
            }
        }

        // Each type adds its options, and gives the unit's `Type` and `What`.
        let mut credentials = None;
        let mut monitors = String::new();
        let (kind, what) = match &self.source {
            Source::Dir { .. } | Source::Btrfs { .. } => return Ok(None),
            Source::Cephfs { monhost, username, keyring, fs_name, subdir } => {
                monhost.iter().try_for_each(|host| check_word("monhost", host, ":"))?;
                monitors = Vec::from_iter(monhost.iter().map(|host| bracketed(host))).join(",");
                check_word("username", username, "")?;
                options.push(format!("name={username}"));
                if let Some(fs_name) = fs_name {
                    check_word("fs-name", fs_name, "")?;
                    options.push(format!("fs={fs_name}"));
                }
                if let Some(keyring) = keyring {
                    credentials = Some(ceph_key(keyring).to_owned());
                    options.push(format!("secretfile={}", credentials_file.display()));
                }
                ("ceph", format!(":{}", subdir.as_deref().unwrap_or("/")))
            }
            Source::Nfs { server, export } => ("nfs", format!("{}:{export}", bracketed(server))),
            Source::Cifs { server, share, subdir, username, password, domain, smbversion } => {
                if !self.has_option("file_mode") && !self.has_option("dir_mode") {
                    options.push("file_mode=0600,dir_mode=0700".to_owned());
                }
                if smbversion != "default" {
                    options.push(validate_option("smbversion", &format!("vers={smbversion}"))?);
                }
                if let Some(user) = username {
                    credentials = Some(render_credentials(user, password, domain)?);
                    options.push(format!("credentials={}", credentials_file.display()));
                } else {
                    options.push("guest".to_owned());
                }
                ("cifs", format!("//{server}/{share}{}", subdir.as_deref().unwrap_or_default()))
            }
        };

        if what.contains(is_special) || what.starts_with('-') || what.trim() != what {
            return Err(FieldProblem::at(
                self.source.unmountable_field(),
                format!(
                    "{what:.200?} cannot be mounted: it has a backslash, a comma, a double quote \
                     or a control character, or ends with a space"
                ),
            ));
        }

        // Append these options last, so that user options cannot override them. `nofail` keeps an
        // unreachable server from blocking the boot.
        options.push("nosuid,nodev,_netdev,nofail".to_owned());
        // Escape `$` and `%`, because systemd expands variables and specifiers.
        let what = what.replace('$', "$$").replace('%', "%%");
        let options = options.join(",");
        let text = format!(
            "{UNIT_HEADER}{id}\n[Unit]\nDescription=peerage storage {id}\nBefore={GUEST_UNITS}\n\n\
             [Mount]\nWhat={monitors}{what}\nWhere={path}\nType={kind}\nOptions={options}\nTimeoutSec={MOUNT_SECONDS}\n\n\
             [Install]\nWantedBy=remote-fs.target\n"
        );
        // Derive the unit name from the path, as in systemd.unit(5), "String Escaping for Inclusion
        // in Unit Names".
        let name = format!("{}.mount", path[1..].replace('-', "\\x2d").replace('/', "-"));
        Ok(Some(MountUnit { name, text, credentials }))
    }
}

impl Source {
    /// Returns the field to correct if the source of the mount is refused.
    fn unmountable_field(&self) -> &'static str {
        match self {
            Self::Nfs { server, .. } | Self::Cifs { server, .. }
                if server.contains(is_special) || server.starts_with(['-', ' ']) =>
            {
                "server"
            }
            Self::Nfs { .. } => "export",
            Self::Cifs { share, subdir, .. } if share.contains(is_special) || subdir.is_none() => {
                "share"
            }
            Self::Cifs { .. } | Self::Cephfs { .. } => "subdir",
            Self::Dir { .. } | Self::Btrfs { .. } => "path",
        }
    }
}

/// A backslash would continue the unit's line, and `mount` passes the source to the kernel in a
/// list that commas separate and quotes group.
fn is_special(character: char) -> bool {
    character.is_control() || ['\\', ',', '"'].contains(&character)
}

/// Renders a credentials file for mount.cifs(8).
fn render_credentials(
    user: &str,
    password: &Option<String>,
    domain: &Option<String>,
) -> Result<String, FieldProblem> {
    let password = password.as_deref().unwrap_or_default();
    let domain = domain.as_deref().map(|domain| ("domain", domain));

    let mut lines = String::new();
    for (field, value) in [("username", user), ("password", password)].into_iter().chain(domain) {
        // Reject commas in the user and domain, because mount.cifs passes those to the kernel in a
        // comma-separated list.
        if value.contains(|c: char| c.is_control() || (c == ',' && field != "password")) {
            return Err(FieldProblem::at(
                field,
                format!("{field} contains a character that mount.cifs does not accept"),
            ));
        }
        lines += &format!("{field}={value}\n");
    }
    Ok(lines)
}

fn validate_option(field: &str, option: &str) -> Result<String, FieldProblem> {
    // An option without a value gets one that passes the check.
    let (name, value) = option.split_once('=').unwrap_or((option, "1"));
    if OPTIONS.split(' ').any(|known| known == name) && is_plain_name(value) {
        return Ok(option.to_owned());
    }
    let message = format!(
        "the mount option {name:.40?} is not allowed in this form: use common options, \
         such as ro or vers=4.2"
    );
    Err(FieldProblem::at(field, message))
}

/// Validates that every segment of `path` is a plain name, and returns it without leading and
/// trailing slashes.
fn validate_path<'p>(field: &str, path: &'p str) -> Result<&'p str, FieldProblem> {
    let inner = path.trim_matches('/');
    if inner.split('/').all(is_plain_name) {
        return Ok(inner);
    }
    let message =
        format!("{field} must be a path of letters, digits and . _ -, and is {path:.200?}");
    Err(FieldProblem::at(field, message))
}

fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

#[cfg(test)]
mod tests {
    use peerage_settings::deserialize_document;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn share_renders_to_unit_without_its_password() {
        let more = json!({"username": "u", "password": "a,b", "options": "soft, uid=7", "content": ["iso"]});
        let Layout { unit, folders, .. } = cifs_layout_with(more).unwrap();
        let MountUnit { name, text, credentials } = unit.unwrap();
        assert_eq!(name, "mnt-nas\\x2d1.mount");
        let mount = "What=//nas/data\nWhere=/mnt/nas-1\nType=cifs\nOptions=soft,uid=7,file_mode=0600,dir_mode=0700,credentials=/c,nosuid,nodev,";
        assert!(text.contains(mount) && !text.contains("a,b"), "{text}");
        assert_eq!(MountUnit::storage_of(&text), Some(("nas1", "/mnt/nas-1")));
        assert_eq!(credentials.unwrap(), "username=u\npassword=a,b\n");
        assert_eq!(folders, ["template/iso"]);
    }

    #[test]
    fn smb_share_is_private_unless_its_options_set_a_mode() {
        let text =
            |options| cifs_layout_with(json!({"options": options})).unwrap().unit.unwrap().text;
        assert!(text("nobrl").contains("=nobrl,file_mode=0600,dir_mode=0700,"));
        assert!(text("gid=7,file_mode=0660").contains("=gid=7,file_mode=0660,guest,"));
    }

    #[test]
    fn qemu_owns_only_the_smb_shares_that_it_uses() {
        for (fields, options) in [
            (json!({"content": ["iso"]}), ",uid=107"),
            (json!({"content": ["images"], "options": "uid=7"}), "uid=7"),
            (json!({"content": ["backup"]}), ""),
            (json!({"content": ["images"], "type": "nfs", "export": "/a"}), ""),
        ] {
            let mut storage = cifs_storage_with(fields);
            storage.give_share_to_qemu(107);
            assert_eq!(storage.options, options);
        }
    }

    #[test]
    fn mount_without_access_options_differs_from_an_outdated_one() {
        let unit = |options| cifs_layout_with(json!({"options": options})).unwrap().unit.unwrap();
        let private = unit("nobrl,uid=7");
        let public = private.text.replace("uid=7,file_mode=0600,dir_mode=0700,", "");

        assert_eq!(private.compare_with_active(&private.text), MountMatch::Same);
        assert_eq!(private.compare_with_active(&public), MountMatch::LacksAccessOptions);
        assert_eq!(unit("uid=7").compare_with_active(&public), MountMatch::Outdated);
        assert_eq!(unit("nobrl,uid=8").compare_with_active(&private.text), MountMatch::Outdated);
    }

    #[test]
    fn harmless_options_from_fstab_change_nothing() {
        let unit = |options| cifs_layout_with(json!({"options": options})).unwrap().unit.unwrap();
        assert_eq!(unit("defaults,nofail,_netdev,soft,bg"), unit("soft"));
        assert!(unit("").text.contains("\nBefore=libvirtd.service "));
    }

    #[test]
    fn fields_cannot_inject_mount_options_or_unit_lines() {
        for more in [
            json!({"options": "suid"}),
            json!({"options": "bind"}),
            json!({"options": "credentials=/etc/shadow"}),
            json!({"options": "x-systemd.requires=debug-shell.service"}),
            json!({"options": "vers=3\nType=none"}),
            json!({"smbversion": "3,suid"}),
            json!({"share": "a\nWhere=/etc"}),
            json!({"share": "a,ip=10.6.6.6"}),
            json!({"share": "a\\"}),
            json!({"username": "u,ip=10.6.6.6"}),
            json!({"username": "u", "password": "a\nb"}),
            json!({"type": "nfs", "server": "--bind", "export": "/"}),
            json!({"path": "/mnt/../etc"}),
            json!({"path": "/"}),
            json!({"content": ["iso"], "content-dirs": {"iso": "../../etc"}}),
        ] {
            assert!(cifs_layout_with(more.clone()).is_err(), "{more}");
        }
        let unit = cifs_layout_with(json!({"share": "R&D (%m)"})).unwrap().unit.unwrap();
        assert!(unit.text.contains("\nWhat=//nas/R&D (%%m)\n"), "{}", unit.text);
    }

    #[test]
    fn cephfs_renders_the_options_of_mount_ceph() {
        let more = json!({"type": "cephfs", "monhost": ["m1", "fd00::2"], "fs-name": "fs1", "keyring": "key = AQ=="});
        let MountUnit { text, credentials, .. } = cifs_layout_with(more).unwrap().unit.unwrap();
        let mount = "What=m1,[fd00::2]:/\nWhere=/mnt/nas-1\nType=ceph\nOptions=name=admin,fs=fs1,secretfile=/c,";
        assert!(text.contains(mount), "{text}");
        assert_eq!(credentials.unwrap(), "AQ==");
        assert!(cifs_layout_with(json!({"type": "cephfs", "username": "a,suid"})).is_err());
    }

    fn cifs_layout_with(extra_fields: Value) -> Result<Layout, FieldProblem> {
        cifs_storage_with(extra_fields).layout("nas1", Path::new("/c"))
    }

    fn cifs_storage_with(extra_fields: Value) -> Storage {
        let usual =
            json!({"type": "cifs", "server": "nas", "share": "data", "path": "/mnt/nas-1/"});
        let fields =
            [usual, extra_fields].into_iter().flat_map(|part| part.as_object().unwrap().clone());
        deserialize_document("storage/nas1", fields.collect()).unwrap()
    }
}
