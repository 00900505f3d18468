//! The allowlist: the operations that root permits the agent to request on this host.

mod file;
pub(crate) mod former;
pub(crate) mod guests;
pub(crate) mod vm_policy;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use peerage_certs_proto::DnsProvider;
use peerage_engines::EngineSite;
use peerage_guest::GuestError;
use peerage_guest::vm::VmRequest;
use peerage_guest::vm::passthrough::DeviceMappings;
use peerage_helper_proto::HostConfigKind;
use peerage_inventory::{Engine, Kind, Source};
use peerage_storage::Storage;
use serde::Deserialize;

use self::former::read_converted;
use self::guests::{AllowedEngines, EngineAccess, EngineList};
use self::vm_policy::{AllowedBackups, AllowedContainers, AllowedFailover, AllowedVms, VmPolicy};
use super::exec::Command;
use super::host_config::SectionTarget;
use crate::allowlist_error::AllowlistError;
use crate::certs::dns::DnsHook;
use crate::certs::listen::Http01Port;
use crate::certs::webroot::Webroots;
use crate::storage::mount::AllowedStorage;

/// Maximum command timeout that the allowlist may set, in seconds.
pub(super) const TIMEOUT_SECONDS_MAX: u64 = 3600;

/// The timeout of the commands in `[updates]`. It is long, because a package manager that is
/// killed can leave the host half upgraded.
const UPDATE_TIMEOUT_SECONDS: u64 = TIMEOUT_SECONDS_MAX;

const MIGRATION_REMEDY: &str =
    "the host does not allow migrations: run `peerage helper allow migration` there as root";

/// The parsed allowlist file.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Allowlist {
    #[serde(default, rename = "folder")]
    folders: Vec<AllowedDir>,
    #[serde(default, rename = "command")]
    commands: BTreeMap<String, Command>,
    /// The settings sections that are applied to this host automatically.
    #[serde(default, rename = "follow")]
    sections: BTreeMap<String, SectionTarget>,
    /// The directories in which storages are allowed. `None` if this host sets up no storages.
    pub(super) storage: Option<AllowedStorage>,
    /// `None` if this host applies no network settings.
    pub(super) network: Option<EmptyTable>,
    /// `None` if the health of disks and pools may not be read.
    pub(super) disks: Option<EmptyTable>,
    /// The commands that only rollouts may run. They run outside the helper's sandbox.
    #[serde(default)]
    updates: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    logs: EngineList,
    #[serde(default)]
    consoles: EngineList,
    /// `None` if the guest agents of VMs may not run commands, copy files or set passwords.
    #[serde(rename = "guest-agent")]
    guest_agent: Option<EmptyTable>,
    /// `None` if no root shell may be opened on this host.
    pub(super) shell: Option<EmptyTable>,
    /// `None` if no VMs may be created or changed on this host.
    pub(super) vms: Option<AllowedVms>,
    /// `None` if no containers may be created or changed on this host.
    containers: Option<AllowedContainers>,
    /// The PCI and USB devices that VMs may have.
    #[serde(default, rename = "device")]
    pub(super) devices: DeviceMappings,
    /// `None` if no guest may be migrated from or to this host.
    migration: Option<EmptyTable>,
    /// `None` if Proxmox VE and Incus may not be asked for snapshots.
    snapshots: Option<EmptyTable>,
    /// `None` if no VM may be backed up or restored on this host.
    backups: Option<AllowedBackups>,
    /// `None` if this host may not take the leases of VMs, and so is never reset.
    pub(super) failover: Option<AllowedFailover>,
    /// The port on which the agent is allowed to listen for ACME http-01 challenges. `None` forbids
    /// listening.
    #[serde(rename = "http-01")]
    port: Option<Http01Port>,
    #[serde(default)]
    webroot: Webroots,
    #[serde(default, rename = "dns")]
    hooks: BTreeMap<String, DnsHook>,
    #[serde(default, rename = "guests")]
    engines: AllowedEngines,
    /// The path of the allowlist, for messages.
    #[serde(skip)]
    source: PathBuf,
}

/// A table that has no keys.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EmptyTable {}

/// A directory in which files may be written, including its subdirectories.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AllowedDir {
    pub(super) path: PathBuf,
    /// Whether files that contain secrets from the settings may be written there.
    #[serde(default)]
    secrets: bool,
}

impl Allowlist {
    /// Reads and validates the allowlist at `path`. A missing file allows nothing.
    pub(super) fn read(path: &Path) -> Result<Self, AllowlistError> {
        Self::parse(&read_converted(path)?, path)
    }

    /// Parses and validates the contents of the file at `path`.
    pub(super) fn parse(text: &str, path: &Path) -> Result<Self, AllowlistError> {
        let why = match toml::from_str::<Self>(text) {
            Ok(parsed) => match parsed.validation_error() {
                None => return Ok(Self { source: path.to_owned(), ..parsed }),
                Some(why) => why,
            },
            Err(error) => format!("cannot be parsed: {}", error.to_string().trim()),
        };
        Err(AllowlistError::Invalid(format!("{} {why}", path.display())))
    }

    /// Returns the first validation error, as a phrase whose subject is the file.
    fn validation_error(&self) -> Option<String> {
        self.directory_error().or_else(|| self.table_error()).or_else(|| self.command_error())
    }

    fn directory_error(&self) -> Option<String> {
        let of_storages = self.storage.iter().flat_map(|mounts| &mounts.folders);
        let of_files = self.folders.iter().map(|folder| &folder.path);
        let scratch = self.backups.iter().flat_map(|backups| &backups.scratch);
        for folder in of_files.chain(of_storages).chain(scratch).chain(&self.webroot.folders) {
            if !folder.is_absolute() {
                let folder = folder.display();
                return Some(format!(
                    "lists the directory {folder}, which is not an absolute path"
                ));
            }
        }
        for directory in self.containers.iter().flat_map(|containers| &containers.directories) {
            // The engine separates its own list by commas.
            if !directory.starts_with('/') || directory.contains(',') {
                return Some(format!(
                    "lists the directory {directory}, which is not an absolute path without commas"
                ));
            }
        }
        None
    }

    fn table_error(&self) -> Option<String> {
        let known = HostConfigKind::ALL.map(HostConfigKind::name);
        for (name, section) in &self.sections {
            if !known.contains(&name.as_str()) {
                let known = known.join(", ");
                return Some(format!(
                    "has the unknown table [follow.{name}]; valid names: {known}"
                ));
            }
            if let Some(fault) = section.validation_error() {
                return Some(format!("has an error in [follow.{name}]: it {fault}"));
            }
        }
        for (name, hook) in &self.hooks {
            if let Some(fault) = hook.validation_error() {
                return Some(format!("has an error in [dns.{name}]: it {fault}"));
            }
        }
        let fault = self.engines.validation_error([&self.logs, &self.consoles])?;
        Some(format!("has an error in [guests]: it {fault}"))
    }

    fn command_error(&self) -> Option<String> {
        let mut commands = Vec::from_iter(self.commands.clone());
        for (name, section) in &self.sections {
            commands.extend(section.post_change_command().map(|command| (name.clone(), command)));
        }
        for (name, hook) in &self.hooks {
            commands.extend(hook.commands().map(|command| (name.clone(), command)));
        }
        commands.extend(self.updates.iter().map(|(name, run)| (name.clone(), update_command(run))));

        for (name, command) in commands {
            if command.run.first().is_none_or(String::is_empty) {
                return Some(format!("names no program for {name}"));
            }
            if !(1..=TIMEOUT_SECONDS_MAX).contains(&command.timeout().as_secs()) {
                return Some(format!(
                    "sets a timeout for {name} outside the range of 1 to {TIMEOUT_SECONDS_MAX} \
                     seconds"
                ));
            }
        }
        None
    }

    /// Returns how a section is applied to this host, or `None` if it is not enabled.
    pub(super) fn section_target(&self, name: &str) -> Option<&SectionTarget> {
        self.sections.get(name)
    }

    /// Returns the `[storage]` table, if it allows this type.
    pub(super) fn storage_of_type(&self, type_name: &str) -> Option<&AllowedStorage> {
        self.storage.as_ref().filter(|storage| storage.allows_type(type_name))
    }

    /// Looks up an allowlisted command.
    ///
    /// # Errors
    /// If there is none with this name. The message says how to add it.
    pub(super) fn find_command(&self, name: &str) -> Result<&Command, AllowlistError> {
        self.commands.get(name).ok_or_else(|| {
            AllowlistError::NotAllowed(format!(
                "the command {name} is not allowed on this node: as root, add it to {} as \
                 [command.{name}]",
                self.source.display()
            ))
        })
    }

    /// Returns the names of the commands that a rollout may run.
    pub(super) fn rollout_commands(&self) -> Vec<String> {
        let others = self.commands.keys().filter(|name| !self.updates.contains_key(*name));
        self.updates.keys().chain(others).cloned().collect()
    }

    /// Returns the names and command lines of `[updates]`.
    pub(super) fn update_commands(&self) -> &BTreeMap<String, Vec<String>> {
        &self.updates
    }

    /// Looks up a command for a rollout, and returns whether it runs outside the sandbox.
    pub(super) fn find_rollout_command(
        &self,
        name: &str,
    ) -> Result<(Command, bool), AllowlistError> {
        match self.updates.get(name) {
            Some(run) => Ok((update_command(run), true)),
            None => Ok((self.find_command(name)?.clone(), false)),
        }
    }

    /// Returns the http-01 port, or a message that says how to allow it.
    pub(super) fn http01_port(&self) -> Result<&Http01Port, AllowlistError> {
        self.port.as_ref().ok_or_else(|| {
            AllowlistError::NotAllowed(format!(
                "this node does not let the agent listen on port 80: as root, run `peerage helper \
                 allow http-01`, which adds [http-01] to {}",
                self.source.display()
            ))
        })
    }

    /// Returns an allowlisted engine, or a message that says how to allow it. May block.
    pub(super) fn find_engine(
        &self,
        access: EngineAccess,
        source: Source,
        configured_path: Option<&Path>,
    ) -> Result<EngineSite, AllowlistError> {
        if matches!(access, EngineAccess::Migration) && self.migration.is_none() {
            return Err(AllowlistError::NotAllowed(MIGRATION_REMEDY.to_owned()));
        }
        if matches!(access, EngineAccess::Snapshots) && self.snapshots.is_none() {
            return Err(AllowlistError::NotAllowed(
                "to allow it, run `peerage helper allow snapshots` as root".into(),
            ));
        }
        if matches!(access, EngineAccess::GuestAgent) && self.guest_agent.is_none() {
            return Err(AllowlistError::NotAllowed(
                "to allow it, run `peerage helper allow guest-agent` as root on that host".into(),
            ));
        }
        // `[vms]` and `[containers]` imply access to the engine of the guests that peerage manages.
        let is_implied = match (source.engine, access) {
            (Engine::Incus, EngineAccess::ManagedPower | EngineAccess::List) => {
                self.containers.is_some()
            }
            (_, EngineAccess::ManagedPower) => self.vms.is_some(),
            _ => false,
        };
        if is_implied
            && configured_path.is_none()
            && let Some(site) = EngineSite::detect(source)
        {
            return Ok(site);
        }
        self.engines.authorize_engine(
            access,
            [&self.logs, &self.consoles],
            source,
            configured_path,
            &self.source,
        )
    }

    /// Returns what VMs may use.
    pub(super) fn into_vm_policy(self, request: &VmRequest) -> Result<VmPolicy, GuestError> {
        let sends_guest =
            request.begins_migration() || request.transfers_backup() || request.transfers_replica();
        if sends_guest && self.migration.is_none() {
            return Err(GuestError::NotAllowed(MIGRATION_REMEDY.to_owned()));
        }
        if request.browses_backup() && self.migration.is_none() {
            let remedy = "the host does not let the files of a backup leave it: run `peerage helper allow migration` there as root";
            return Err(GuestError::NotAllowed(remedy.to_owned()));
        }
        if matches!(request, VmRequest::Backup(_)) && self.backups.is_none() {
            let remedy = "the host does not allow backups of VMs: run `peerage helper allow backups` there as root";
            return Err(GuestError::NotAllowed(remedy.to_owned()));
        }
        let (folders, types) =
            self.storage.map(|storage| (storage.folders, storage.types)).unwrap_or_default();
        let types = types.unwrap_or_else(|| Storage::TYPES.map(str::to_owned).into());
        let policy = VmPolicy {
            forbids_vms: self.vms.is_none(),
            vms: self.vms.unwrap_or_else(AllowedVms::for_containers),
            containers: self.containers,
            backups: self.backups.unwrap_or_default(),
            failover: self.failover,
            devices: self.devices,
            folders,
            types,
        };
        let allowed = match request.guest_kind() {
            Some(Kind::Container) => policy.check_containers_allowed(),
            // Either `[containers]` or `[vms]` allows a request that names no kind of guest.
            None if policy.containers.is_some() => Ok(()),
            _ => policy.check_vms_allowed(),
        };
        allowed.map_err(|why| GuestError::NotAllowed(why.message))?;
        Ok(policy)
    }

    /// Returns an allowlisted webroot, or a message that says how to allow it.
    pub(super) fn find_webroot(&self, root: &Path) -> Result<&PathBuf, AllowlistError> {
        self.webroot.folders.iter().find(|listed| *listed == root).ok_or_else(|| {
            AllowlistError::NotAllowed(format!(
                "the webroot {} is not allowed on this node: as root, add it to `folders` of \
                 [webroot] in {}",
                root.display(),
                self.source.display()
            ))
        })
    }

    /// Returns an allowlisted DNS hook, or a message that says how to allow it.
    pub(super) fn find_dns_hook(&self, name: &str) -> Result<&DnsHook, AllowlistError> {
        self.hooks.get(name).ok_or_else(|| {
            AllowlistError::NotAllowed(format!(
                "the DNS hook {name} is not allowed on this node: as root, add it to {} as \
                 [dns.{name}]; the built-in providers are {}",
                self.source.display(),
                DnsProvider::ALL.map(DnsProvider::name).join(", ")
            ))
        })
    }

    /// Returns the innermost allowlisted directory that contains `file`.
    ///
    /// # Errors
    /// If there is none, or it does not allow secrets. The message says how to allow it.
    pub(super) fn dir_containing(
        &self,
        file: &Path,
        has_secrets: bool,
    ) -> Result<&AllowedDir, AllowlistError> {
        let source = self.source.display();
        let containing =
            self.folders.iter().filter(|dir| file.starts_with(&dir.path) && file != dir.path);
        let Some(folder) = containing.max_by_key(|dir| dir.path.as_os_str().len()) else {
            return Err(AllowlistError::NotAllowed(format!(
                "writing {} is not allowed on this node: as root, add its directory to {source} \
                 as [[folder]]",
                file.display()
            )));
        };
        if has_secrets && !folder.secrets {
            return Err(AllowlistError::NotAllowed(format!(
                "secrets are not allowed in {} on this node: as root, set `secrets = true` for it \
                 in {source}",
                folder.path.display()
            )));
        }
        Ok(folder)
    }
}

fn update_command(run: &[String]) -> Command {
    Command { run: run.to_vec(), timeout: Some(UPDATE_TIMEOUT_SECONDS) }
}
