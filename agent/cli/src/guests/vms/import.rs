//! `peerage guest import`, which copies a VM of Proxmox VE, VMware or VirtualBox.
//!
//! Without `--yes`, an import starts with a dry run, whose differences the user may have to accept.
//! For a file, that sends only the start. A configuration names files of this host, so it needs root's
//! permit.

use std::any::Any;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use peerage_api::cluster::members::ListMembers;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::devices::DeviceName;
use peerage_api::guests::import::{
    HEAD_BYTES, ImportOptions, ImportVm, LocalVm, NetworkMapping, UploadVm, VmSource,
};
use peerage_api::guests::vms::VmTask;
use peerage_api::{ApiError, ErrorCode};

use super::adopt::{needs_consent, require_consent};
use super::job::{JobArgs, VmAction};
use crate::argument_error::ArgumentError;
use crate::completion::object_completer;
use crate::guests::selector::usage_error;
use crate::images::archives::parse_stored_archive;
use crate::images::upload::{SourceFile, upload_file};
use crate::import::read_local_vm;
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A vzdump archive or an OVA: a file, - for stdin, or STORAGE/NAME. For root, also a VMID.conf
    source: PathBuf,
    /// The new VM [default: its former name, on this node or on one that has the archive]
    #[arg(value_name = "[NODE/]NAME")]
    name: Option<String>,
    /// The storage for its disks [default: the one with the most free space]
    #[arg(long, add = object_completer("storage"))]
    storage: Option<String>,
    /// The network for a former bridge, for a card such as net0, or for all; `none` leaves them out
    #[arg(long, value_name = "[OLD=]NETWORK[,tag=N]", value_parser = parse_mapping)]
    net: Vec<NetworkMapping>,
    /// The device of this node for one of the former host, such as hostpci0=gpu
    #[arg(long, value_name = "KEY=NAME", value_parser = parse_pair::<DeviceName>)]
    device: Vec<(String, DeviceName)>,
    /// The file or block device of a disk in a VMID.conf [default: found through storage.cfg]
    #[arg(long, value_name = "KEY=PATH", value_parser = parse_pair::<PathBuf>)]
    disk: Vec<(String, PathBuf)>,
    /// Leave out settings or devices, such as args or scsi1
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    drop: Vec<String>,
    /// Give it a new UUID
    #[arg(long)]
    new_uuid: bool,
    /// Give it new MAC addresses
    #[arg(long)]
    new_macs: bool,
    /// The VM to take from an OVA that has several
    #[arg(long, value_name = "NAME")]
    member: Option<String>,
    /// The helper's allowlist, for a VMID.conf [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    job: JobArgs,
}

fn parse_pair<T: FromStr<Err: Display>>(text: &str) -> Result<(String, T), ArgumentError> {
    let syntax = "write the key in the VM's configuration, then = and the value";
    let (key, value) = text.split_once('=').ok_or(ArgumentError::Syntax(syntax))?;
    Ok((key.to_owned(), value.parse().map_err(ArgumentError::from_value)?))
}

fn parse_mapping(text: &str) -> Result<NetworkMapping, ArgumentError> {
    let (networks, tag) = match text.rsplit_once(",tag=") {
        Some((networks, tag)) => {
            let syntax = "the tag must be a VLAN, or 0 for none";
            (networks, Some(tag.parse().map_err(|_| ArgumentError::Syntax(syntax))?))
        }
        None => (text, None),
    };
    Ok(match networks.rsplit_once('=') {
        Some((from, to)) => NetworkMapping { from: Some(from.to_owned()), to: to.to_owned(), tag },
        None => NetworkMapping { from: None, to: networks.to_owned(), tag },
    })
}

enum Source {
    /// An archive on a storage.
    Stored(VmSource),
    /// An archive that this command uploads.
    File(SourceFile),
    /// A VMID.conf, whose disks are on this host.
    Local(LocalVm),
}

/// What the node is asked to do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Plan,
    Import { has_consent: bool },
}

struct Import<'a> {
    args: &'a ImportArgs,
    client: Client,
    node: Option<String>,
    options: ImportOptions,
}

pub(super) async fn import_vm(
    args: ImportArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let import = Import::new(&args, client)?;
    import.check_name_is_no_node().await?;
    let mut source = import.open_source().await?;
    let client = &import.client;
    if args.job.dry_run {
        let preview = import.plan(&mut source, console).await?;
        return args.job.follow_and_report(VmAction::Import, &preview, client, console).await;
    }

    let mut has_consent = args.confirmation.yes;
    if !has_consent {
        let plan = import.plan(&mut source, console).await?.plan;
        let risk = format!("{} would differ from its original as listed", plan.name);
        require_consent(&plan, &risk, args.confirmation, console)?;
        // A user who was not asked has not consented.
        has_consent = needs_consent(&plan);
    }

    let (accepted, permit) = import.submit(source, Step::Import { has_consent }, console).await?;
    if args.job.detach {
        // The job reads the permit after this process exits, and deletes it.
        std::mem::forget(permit);
    }
    args.job.follow_and_report(VmAction::Import, &accepted, client, console).await
}

impl<'a> Import<'a> {
    fn new(args: &'a ImportArgs, client: &Client) -> Result<Self, ApiError> {
        let target = args.name.as_deref().unwrap_or_default();
        let (node, name) = target.split_once('/').unwrap_or(("", target));
        let node = Some(node).filter(|node| !node.is_empty());
        if let (Some(named), Some(flag)) = (node, client.forwarded_to())
            && named != flag
        {
            return Err(usage_error(format_args!(
                "the VM cannot go to both {named} and {flag}: leave --node out"
            )));
        }
        let options = ImportOptions {
            name: if name.is_empty() { None } else { Some(name.parse().map_err(usage_error)?) },
            storage: args.storage.clone(),
            nets: args.net.clone(),
            devices: args.device.iter().cloned().collect(),
            drop: args.drop.clone(),
            new_uuid: args.new_uuid,
            new_macs: args.new_macs,
            member: args.member.clone(),
        };
        let node = node.or(client.forwarded_to()).map(str::to_owned);
        Ok(Self { args, client: client.clone().through(None), node, options })
    }

    /// Refuses `pve-2` in place of `pve-2/`, which would name a VM on this node after that one.
    async fn check_name_is_no_node(&self) -> Result<(), ApiError> {
        if self.node.is_some() {
            return Ok(());
        }
        let Some(name) = &self.options.name else { return Ok(()) };

        // A user who may not list the nodes can still import.
        let members = self.client.call(&ListMembers {}).await.unwrap_or_default();
        if members.iter().any(|member| !member.state.is_gone() && member.name == name.as_str()) {
            let hint =
                format!("write {name}/ to import the VM there, or NODE/{name} for that name");
            return Err(usage_error(format_args!("{name} is a node")).hint(hint));
        }
        Ok(())
    }

    async fn open_source(&self) -> Result<Source, ApiError> {
        let ImportArgs { source: path, disk, drop, job, .. } = self.args;
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        if extension == "conf" {
            let node = self.require_this_node().await?;
            return Ok(Source::Local(read_local_vm(path, &node, disk, drop)?));
        }
        if !disk.is_empty() {
            return Err(usage_error("--disk applies only to a VMID.conf: leave it out"));
        }
        if extension == "ovf" {
            let error = usage_error("an .ovf file is only a part of an OVA");
            return Err(error
                .hint("in its directory, run `tar -cf - *.ovf *.vmdk* | peerage guest import -`"));
        }

        if !path.exists()
            && let Ok((storage, name)) = parse_stored_archive(&path.to_string_lossy())
        {
            return Ok(Source::Stored(VmSource::Archive { storage, name }));
        }
        if job.detach {
            let error = usage_error("--detach does not work with a file, which this command sends");
            return Err(error.hint("put it on a storage first, with `peerage archive add`"));
        }
        Ok(Source::File(SourceFile::open(path.clone())?))
    }

    /// Returns the name of this node, unless the VM is to go to another.
    async fn require_this_node(&self) -> Result<String, ApiError> {
        self.client.require_local("the import of a VMID.conf")?;
        let host = self.client.call(&GetStatus {}).await?.node;
        match &self.node {
            Some(other) if !other.eq_ignore_ascii_case(&host.name) && *other != host.id => {
                let message =
                    format!("this command cannot be forwarded: run it as root on {other}");
                Err(ApiError::new(ErrorCode::Refused, message)
                    .hint("or import a vzdump archive, which can go to any node"))
            }
            _ => Ok(host.name),
        }
    }

    async fn plan(&self, source: &mut Source, console: &mut Console) -> Result<VmTask, ApiError> {
        let preview = match source {
            Source::Stored(archive) => Source::Stored(archive.clone()),
            Source::File(file) => Source::File(file.peek(HEAD_BYTES)?),
            Source::Local(vm) => Source::Local(vm.clone()),
        };
        // The permit ends here, so that nobody can use it while root decides.
        let (planned, _) = self.submit(preview, Step::Plan, console).await?;
        Ok(planned)
    }

    /// Returns the node's answer, and the permit that its job needs.
    async fn submit(
        &self,
        source: Source,
        step: Step,
        console: &mut Console,
    ) -> Result<(VmTask, Option<Box<dyn Any>>), ApiError> {
        let (source, permit) = match source {
            Source::File(file) => return Ok((self.upload(file, step, console).await?, None)),
            Source::Stored(archive) => (archive, None),
            Source::Local(vm) => {
                let open_allowlist = self.client.allowlist_opener()?;
                let (id, permit) =
                    open_allowlist(self.args.config.as_deref())?.permit_import(&vm)?;
                (VmSource::Permit(id), Some(permit))
            }
        };
        let request = ImportVm {
            node: self.node.clone(),
            source,
            options: self.options.clone(),
            consent: step == Step::Import { has_consent: true },
            dry_run: step == Step::Plan,
        };
        Ok((console.with_progress("checking", self.client.call(&request)).await?, permit))
    }

    async fn upload(
        &self,
        file: SourceFile,
        step: Step,
        console: &mut Console,
    ) -> Result<VmTask, ApiError> {
        let request = UploadVm {
            node: self.node.clone(),
            file_name: file.name().unwrap_or_else(|| "stdin".to_owned()),
            size: file.size,
            options: Some(serde_json::json!(self.options).to_string()),
            consent: Some(step == Step::Import { has_consent: true }),
            dry_run: Some(step == Step::Plan),
        };
        let reply = upload_file(file, &request, &self.client, console).await?;
        let accepted = serde_json::from_slice(&reply.data).map_err(|error| {
            ApiError::new(ErrorCode::Failed, format!("the node's plan cannot be read: {error}"))
        })?;
        Ok(VmTask { task: (step != Step::Plan).then_some(reply.task), ..accepted })
    }
}
