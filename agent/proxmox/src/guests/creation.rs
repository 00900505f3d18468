//! The routes that create, clone and remove guests.

use peerage_api::guests::vms::{
    ByteSize, CloneOptions, CloneVm, CreateVm, GetVmHost, RemoveVm, VmChanges, VmDetails, VmName,
};
use peerage_api::guests::{Action, Guest, Kind};
use peerage_server::api::NumberedGuest;

use super::power;
use super::update::{finish, request_change, tag_request};
use crate::call::{Call, Data, uuid_of};
use crate::cluster::check_vmid;
use crate::error::{Error, Result};
use crate::options::{Current, Update};
use crate::params::parse;
use crate::resources::visible_tags;
use crate::tasks::{Steps, Subject};

/// Takes the VMID of a new guest.
async fn take_vmid(call: &mut Call, parameter: &str) -> Result<u32> {
    let vmid = call.params.require(parameter)?;
    // The list numbers the guests of nodes that cannot do that themselves.
    call.agent.numbered_guests(&call.caller).await?;
    check_vmid(call, parameter, vmid)?;
    Ok(vmid)
}

fn default_name(kind: Kind, vmid: u32) -> Result<VmName> {
    parse("name", &format!("{}{vmid}", if kind == Kind::Vm { "vm" } else { "ct" }))
}

/// Returns the new guest once this node lists it. Its UUID keeps a clash from leading to another.
async fn find_new_guest(
    steps: &Steps,
    nodes: &[String],
    vmid: u32,
    plan: &VmDetails,
) -> Result<NumberedGuest> {
    let call = &steps.call;
    call.agent.catch_up(nodes).await;
    let found = call.agent.find_vmid(&call.caller, vmid).await?;
    found
        .filter(|found| found.guest.key == plan.id.as_str())
        .ok_or_else(|| Error::failed(format!("{} was created, but is not listed yet", plan.name)))
}

/// Removes a guest that could not be completed, so that the client can repeat its request.
async fn undo_on_failure(steps: &Steps, guest: &Guest, result: Result<()>) -> Result<()> {
    if result.is_err() {
        let removal = async { steps.follow(&request_removal(&steps.call, guest).await?).await };
        if let Err(error) = removal.await {
            steps.warn(&format!("the incomplete guest remains: {}", error.message));
        }
    }
    result
}

async fn request_removal(call: &Call, guest: &Guest) -> Result<String> {
    let uuid = uuid_of(guest)?;
    let request = RemoveVm {
        node: guest.node_id.clone(),
        uuid,
        name: guest.name.clone(),
        keep_disks: false,
        dry_run: false,
    };
    Ok(call.run(request).await?.task.unwrap_or_default())
}

pub(crate) async fn create(mut call: Call) -> Result<Data> {
    let node = call.node()?;
    let kind = call.kind();
    let vmid = take_vmid(&mut call, "vmid").await?;
    let params = &mut call.params;
    let pool = params.text("pool");
    let starts = params.flag("start")?;
    let storage = params.text("storage");
    // These would replace or restore a guest, or hand it to HA.
    for name in ["restore", "ha-managed", "live-restore"] {
        params.allow_only(name, &["0"])?;
    }
    for name in ["force", "unique", "bwlimit", "import-working-storage", "ignore-unpack-errors"] {
        params.text(name);
    }

    let host = call.run(GetVmHost::new(node.id.clone(), kind)).await?;
    let before = Current::of_new(vmid, kind);
    let mut update = Update::new(&before, std::mem::take(&mut call.params.0), &[], host.kvm)?;
    let name = update.changes.name.take().map_or_else(|| default_name(kind, vmid), Ok)?;
    let mut options = update.take_creation_options(&name)?;
    options.vmid = Some(vmid);
    if kind == Kind::Container {
        // These are the defaults of Proxmox VE.
        options.cores.get_or_insert(host.max_cores);
        options.disks.resize_with(1, Default::default);
        options.disks[0].size.get_or_insert(ByteSize::gib(4));
        options.disks[0].storage = options.disks[0].storage.take().or(storage);
    }

    let accepted = call
        .run(CreateVm {
            node: Some(node.id.clone()),
            name,
            options,
            pool,
            tags: Vec::new(),
            dry_run: false,
        })
        .await?;
    let subject = Subject {
        kind: if kind == Kind::Vm { "qmcreate" } else { "vzcreate" }.to_owned(),
        id: vmid.to_string(),
        nodes: vec![node.name],
        path: format!("guest-on/{}/{}/{}", node.id, accepted.plan.id.engine(), accepted.plan.id),
    };
    let nodes = subject.nodes.clone();
    let started = call.start(subject, |steps| async move {
        steps.follow(&accepted.task.unwrap_or_default()).await?;
        let numbered = find_new_guest(&steps, &nodes, vmid, &accepted.plan).await?;
        let guest = &numbered.guest;
        let completion = async {
            if update.changes != VmChanges::default() {
                steps
                    .follow(&request_change(&steps.call, guest, update.changes.clone()).await?)
                    .await?;
            }
            finish(&steps, &numbered, before, update).await
        };
        undo_on_failure(&steps, guest, completion.await).await?;
        if starts { power::perform(&steps, guest, Action::Start).await } else { Ok(()) }
    });
    started.upid().await
}

pub(crate) async fn clone(mut call: Call) -> Result<Data> {
    let source = call.guest().await?;
    let vmid = take_vmid(&mut call, "newid").await?;
    let params = &mut call.params;
    params.allow_only("snapname", &["current"])?;
    let name = params.parse("name")?.or(params.parse("hostname")?);
    let notes = params.text("description");
    let target = params.text("target");
    let request = CloneVm {
        node: source.guest.node_id.clone(),
        uuid: uuid_of(&source.guest)?,
        name: name.map_or_else(|| default_name(source.guest.kind, vmid), Ok)?,
        options: CloneOptions {
            vmid: Some(vmid),
            target: target.clone(),
            linked: params.flag("full")?.then_some(false),
            storage: params.text("storage"),
            ..CloneOptions::default()
        },
        pool: params.text("pool"),
        tags: Vec::new(),
        dry_run: false,
    };
    let mut written = call.agent.written_options(&request.uuid).await?;
    // A clone does not start at boot, whatever its template says.
    written.remove("onboot");
    let accepted = call.run(request).await?;

    let mut subject = Subject::of_guest("clone", &source);
    subject.nodes.extend(target);
    let nodes = subject.nodes.clone();
    let started = call.start(subject, |steps| async move {
        steps.follow(&accepted.task.unwrap_or_default()).await?;
        let guest = &find_new_guest(&steps, &nodes, vmid, &accepted.plan).await?.guest;
        let call = &steps.call;
        let completion = async {
            call.agent.write_options(&call.caller, &accepted.plan.id, written).await?;
            if let Some(request) = tag_request(guest, &visible_tags(&source.guest.tags))
                && let Err(error) = call.run(request).await
            {
                steps.warn(&format!("the clone lacks the tags of its source: {}", error.message));
            }
            if notes.is_some() {
                steps
                    .follow(
                        &request_change(call, guest, VmChanges { notes, ..VmChanges::default() })
                            .await?,
                    )
                    .await?;
            }
            Ok(())
        };
        undo_on_failure(&steps, guest, completion.await).await
    });
    started.upid().await
}

pub(crate) async fn remove(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let subject = Subject::of_guest("destroy", &numbered);
    let guest = numbered.guest;
    if guest.state.is_off() || guest.state == peerage_api::guests::State::Unknown {
        let task = request_removal(&call, &guest).await?;
        return call.follow_in_task(subject, task).await;
    }
    if !call.params.flag("force")? {
        return Err(Error::failed(format!(
            "unable to destroy it: VM {} is running",
            numbered.vmid
        )));
    }

    // A guest that cannot be removed must not be stopped for nothing.
    let current =
        super::update::read_options(&call, &NumberedGuest { guest: guest.clone(), ..numbered })
            .await?;
    if current.vm.is_none_or(|vm| vm.protection) {
        return Err(Error::failed("the guest is protected, or peerage does not manage it"));
    }
    let uuid = uuid_of(&guest)?;
    call.authorize(&RemoveVm {
        node: guest.node_id.clone(),
        uuid,
        name: String::new(),
        keep_disks: false,
        dry_run: true,
    })?;
    let task = power::request(&call, &guest, Action::Kill, None).await?;
    let started = call.start(subject, |steps| async move {
        steps.follow(&task).await?;
        steps.follow(&request_removal(&steps.call, &guest).await?).await
    });
    started.upid().await
}
