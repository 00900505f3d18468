//! An authenticated request, and the means to run operations for it.

use std::sync::Arc;

use peerage_access_proto::Caller;
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Guest, Health, Kind};
use peerage_api::{ApiError, ErrorCode, Listed, Operation, Restricted};
use peerage_server::api::{
    Agent, NodeOutline, NumberedGuest, Reply, ReplyShape, Serve, VisibilityFilter,
    authorize_operation,
};
use serde::Serialize;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::params::Params;

/// The JSON of a response's `data`.
pub(crate) struct Data(pub(crate) String);

#[expect(clippy::unnecessary_wraps, reason = "it ends a handler")]
pub(crate) fn reply(data: impl Serialize) -> Result<Data> {
    Ok(Data(serde_json::to_string(&data).expect("its maps have texts as keys")))
}

/// Removes the members of an object that are null, as Proxmox VE leaves them out.
pub(crate) fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}

#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) agent: Agent,
    pub(crate) caller: Arc<Caller>,
    pub(crate) params: Params,
}

impl Call {
    pub(crate) async fn run<O>(&self, request: O) -> Result<Reply<O>>
    where
        O: Operation<Answer: ReplyShape>,
        Agent: Serve<O>,
    {
        Ok(self.agent.serve_authorized(&self.caller, request).await?)
    }

    /// Returns the items of a list that the caller may see.
    pub(crate) async fn list<O, T>(&self, request: O) -> Result<Vec<T>>
    where
        O: Operation<Answer = Listed<T>>,
        T: Restricted,
        Agent: Serve<O>,
    {
        let mut items = self.run(request).await?.all();
        let visibility =
            VisibilityFilter::new(self.agent.sign_in().rights().policy(), self.caller.clone());
        items.retain(|item| visibility.is_visible(item));
        Ok(items)
    }

    /// Checks the privileges for a later step, so that a request is not refused halfway.
    pub(crate) fn authorize(&self, request: &impl Operation) -> Result<()> {
        Ok(authorize_operation(&self.agent.sign_in().rights().policy(), &self.caller, request)?)
    }

    /// Takes the node of the path.
    pub(crate) fn node(&mut self) -> Result<NodeOutline> {
        let name: String = self.params.require("node")?;
        let mut nodes = self.agent.permitted_nodes(&self.caller).into_iter();
        nodes.find(|node| node.name.eq_ignore_ascii_case(&name)).ok_or_else(|| {
            Error::failed(format!("no such cluster node '{name:.80}', or you may not see it"))
        })
    }

    /// Takes the kind of guest of the path.
    pub(crate) fn kind(&mut self) -> Kind {
        if self.params.text("{type}").as_deref() == Some("lxc") {
            Kind::Container
        } else {
            Kind::Vm
        }
    }

    /// Takes the guest of the path. The path may name a node that the guest has left, because a client
    /// would take a guest that has failed over for deleted.
    pub(crate) async fn guest(&mut self) -> Result<NumberedGuest> {
        let node = self.params.text("node").unwrap_or_default();
        let vmid = self.params.require("vmid")?;
        let kind = self.kind();
        let found = self.agent.find_vmid(&self.caller, vmid).await?;
        if let Some(NumberedGuest { guest, .. }) = &found {
            let policy = self.agent.sign_in().rights().policy();
            let hosts = policy.access.pve_hosts().vms().all(&guest.key);
            // That node may have given the VMID to another guest, behind a partition.
            if let Ok(named) = policy.roster.resolve(&node)
                && policy.roster.is_current(&named.id)
                && named.id.to_string() != guest.node_id
                && !hosts.contains(&named.id)
            {
                return Err(Error::failed(format!(
                    "VM {vmid} is on {}, and not on {node}",
                    guest.node
                )));
            }
        }
        let folder = if kind == Kind::Vm { "qemu-server" } else { "lxc" };
        found.filter(|found| found.guest.kind == kind).ok_or_else(|| {
            Error::missing(format!("Configuration file 'nodes/{node:.80}/{folder}/{vmid}.conf'"))
        })
    }

    /// Returns a guest that a parameter names.
    pub(crate) async fn guest_with_vmid(
        &self,
        parameter: &str,
        text: &str,
    ) -> Result<NumberedGuest> {
        let vmid: u32 = crate::params::parse(parameter, text)?;
        self.agent
            .find_vmid(&self.caller, vmid)
            .await?
            .ok_or_else(|| Error::missing(format!("VM {vmid}")))
    }

    /// Returns all guests. One without a name is being created.
    pub(crate) async fn guests(&self) -> Result<Vec<NumberedGuest>> {
        let guests = self.agent.numbered_guests(&self.caller).await?;
        // Clients look guests up by name, too.
        let mut nameless =
            guests.iter().map(|numbered| &numbered.guest).filter(|guest| guest.name.is_empty());
        if let Some(guest) = nameless.find(|guest| guest.engine_health != Health::Ok) {
            let message = format!(
                "the guests of {} are unknown: start that node and its engine, or remove it",
                guest.node
            );
            return Err(ApiError::new(ErrorCode::NodeUnreachable, message).into());
        }
        Ok(guests)
    }
}

pub(crate) fn type_name(kind: Kind) -> &'static str {
    if kind == Kind::Vm { "qemu" } else { "lxc" }
}

pub(crate) fn uuid_of(guest: &Guest) -> Result<VmId> {
    guest.key.parse().map_err(Error::failed)
}
