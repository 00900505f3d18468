//! The network part of `peerage setup`: the choice between a bridge to the LAN and a NAT network.
//! The crate `peerage-uplink` changes the host's configuration.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use peerage_api::cluster::members::ListMembers;
use peerage_api::host::setup::{RegisterHost, RegisteredPart, RegistrationAction};
use peerage_api::{ApiError, ErrorCode};
use peerage_uplink::{BridgePlan, Finding, ForwardingPlan, Obstacle, Request, UplinkError};

use super::capabilities::{CapabilityPlan, allow_bridge};
use super::plan::Step;
use super::{SetupArgs, blocking};
use crate::{Client, Console};

/// What NAT means for the user.
const NAT_CONSEQUENCES: [&str; 2] = [
    "its VMs reach the LAN and the internet, but only this host reaches them",
    "they migrate only to nodes that have the same NAT network, and lose their open connections \
     when they do",
];

/// The network that the host's VMs get.
pub(super) enum NetworkPlan {
    /// The part is left out.
    None,
    /// A bridge of the host.
    Bridge(Box<BridgeChoice>),
    /// The NAT network, for this reason.
    Nat(String),
}

/// A bridge, and what it still needs.
pub(super) struct BridgeChoice {
    name: String,
    /// `None` if the bridge exists.
    creation: Option<BridgePlan>,
    /// `None` if the firewall already passes the bridge's traffic.
    forwarding: Option<ForwardingPlan>,
    /// Whether the allowlist lacks the bridge.
    needs_allowing: bool,
    /// Whether the bridge replaces the NAT network that the host is set up with.
    replaces_nat: bool,
    /// Whether setup has chosen a bridge that the host's own connection does not use.
    is_beside_uplink: bool,
}

impl NetworkPlan {
    pub(super) async fn new(
        args: &SetupArgs,
        capabilities: &CapabilityPlan,
        client: &Client,
    ) -> Result<Self, ApiError> {
        if args.no_network {
            return Ok(Self::None);
        }
        if args.nat {
            return Ok(Self::Nat("VMs are not put on the LAN, because of --nat".to_owned()));
        }
        // An error counts as no earlier NAT network, because a bridge needs no agent.
        let earlier = client.call(&RegisterHost { dry_run: true, ..RegisterHost::default() }).await;
        let had_nat = earlier.is_ok_and(|registration| registration.had_nat);

        let request = uplink_request(args.bridge.clone(), client).await;
        let finding = blocking::run(|| peerage_uplink::inspect(&request)).map_err(uplink_error)?;
        let is_beside_uplink = matches!(finding, Finding::Existing { carries_uplink: false, .. });
        let (name, creation) = match finding {
            Finding::Existing { bridge, .. } => (bridge, None),
            Finding::Create(plan) => (plan.bridge().to_owned(), Some(plan)),
            Finding::Unsuitable(obstacle) => {
                let reason = format!("VMs cannot be put on the LAN: {obstacle}");
                // An unplugged cable must not decide which network the host's VMs get.
                let may_be_temporary =
                    matches!(obstacle, Obstacle::NoAnswer { .. } | Obstacle::NoUplink);
                let nat_is_acceptable = had_nat || !may_be_temporary;
                if args.bridge.is_none() && nat_is_acceptable {
                    return Ok(Self::Nat(reason));
                }
                let hint = "`peerage guide bridge` lists what to do, and `peerage setup --nat` gives \
                            VMs a NAT network instead";
                return Err(ApiError::new(ErrorCode::Refused, reason).hint(hint));
            }
        };
        if had_nat && args.bridge.is_none() {
            return Ok(Self::Nat(format!(
                "this host uses NAT; `peerage setup --bridge {name}` puts new VMs on the LAN"
            )));
        }

        let forwarding = blocking::run(|| peerage_uplink::plan_forwarding(&name));
        Ok(Self::Bridge(Box::new(BridgeChoice {
            forwarding: forwarding.map_err(uplink_error)?,
            needs_allowing: capabilities.would_allow_bridge(&name, client)?,
            replaces_nat: had_nat,
            is_beside_uplink: is_beside_uplink && args.bridge.is_none(),
            name,
            creation,
        })))
    }

    /// Returns the field `nat` of the registration: true to use NAT, false to replace it with a
    /// bridge, and `None` to leave it as it is.
    pub(super) fn nat_choice(&self) -> Option<bool> {
        match self {
            Self::Nat(_) => Some(true),
            Self::Bridge(bridge) if bridge.replaces_nat => Some(false),
            Self::Bridge(_) | Self::None => None,
        }
    }

    pub(super) fn bridge(&self) -> Option<&str> {
        match self {
            Self::Bridge(bridge) => Some(&bridge.name),
            Self::Nat(_) | Self::None => None,
        }
    }

    pub(super) fn creates_bridge(&self) -> bool {
        matches!(self, Self::Bridge(bridge) if bridge.creation.is_some())
    }

    /// Returns the missing packages that the new bridge needs.
    pub(super) fn packages(&self) -> Vec<&'static str> {
        match self {
            Self::Bridge(bridge) => bridge.creation.iter().flat_map(BridgePlan::packages).collect(),
            Self::Nat(_) | Self::None => Vec::new(),
        }
    }

    /// Returns the step. `nat` is what the agent would register.
    pub(super) fn step(&self, nat: Option<&RegisteredPart>) -> Option<Step> {
        match self {
            Self::None => None,
            Self::Bridge(bridge) => Some(bridge.step()),
            Self::Nat(reason) => nat.map(|nat| nat_step(nat, reason)),
        }
    }

    /// Creates and allows the bridge. The agent creates the NAT network.
    pub(super) fn apply(
        &self,
        args: &SetupArgs,
        client: &Client,
        console: &mut Console,
    ) -> Result<(), ApiError> {
        let Self::Bridge(bridge) = self else { return Ok(()) };
        if let Some(plan) = &bridge.creation {
            let created = blocking::run_with_user(args.yes, console, |user| {
                peerage_uplink::apply(plan, user)
            });
            created.map_err(|error| match error {
                UplinkError::RolledBack { .. } => uplink_error(error).hint(
                    "run `peerage setup` again, or give VMs a NAT network with `peerage setup --nat`",
                ),
                error => uplink_error(error),
            })?;
        }
        if let Some(plan) = &bridge.forwarding {
            blocking::run(|| peerage_uplink::apply_forwarding(plan)).map_err(uplink_error)?;
        }
        allow_bridge(&bridge.name, client)
    }
}

impl BridgeChoice {
    fn step(&self) -> Step {
        let name = &self.name;
        let mut details = match &self.creation {
            Some(plan) => plan.describe(),
            None => vec![format!("VMs use the host's bridge {name}")],
        };
        if self.is_beside_uplink {
            details.push(format!(
                "{name} is not on the host's uplink; `--bridge` with a new name creates one there"
            ));
        }
        details.extend(self.forwarding.iter().flat_map(ForwardingPlan::describe));
        if self.needs_allowing {
            details.push(format!("allow VMs on {name}: every member can then attach one to it"));
        }
        if self.replaces_nat {
            details.push("the NAT network stays, for the VMs that are on it".to_owned());
        }
        let changed = self.creation.is_some()
            || self.forwarding.is_some()
            || self.needs_allowing
            || self.replaces_nat;
        Step { part: "network", changed, details }
    }
}

fn nat_step(nat: &RegisteredPart, reason: &str) -> Step {
    let mut network = format!("the NAT network {}", nat.name);
    if let Some(subnet) = &nat.location {
        network += &format!(" ({subnet})");
    }
    let action = match nat.action {
        RegistrationAction::Create => format!("create {network}, with DHCP"),
        RegistrationAction::AddNode => format!("add this node to {network}"),
        RegistrationAction::Keep | RegistrationAction::UseExisting => {
            format!("this node has {network}")
        }
        RegistrationAction::Defer => {
            format!("once this node is a member, register {network}, with DHCP")
        }
        RegistrationAction::Deferred => {
            format!("{network} will be registered once this node is a member")
        }
    };
    let changed = nat.action.is_change();
    let mut details = vec![reason.to_owned(), action];
    if changed {
        details.extend(NAT_CONSEQUENCES.map(str::to_owned));
        details.extend(firewall_advice(&nat.name));
    }
    Step { part: "network", changed, details }
}

/// Returns what root must do if the host has a firewall that keeps the VMs on a vnet from DHCP.
/// peerage does not edit the rules of ufw or firewalld.
pub(super) fn firewall_advice(vnet: &str) -> Option<String> {
    let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    let commands = if ufw.lines().any(|line| line.trim() == "ENABLED=yes") {
        format!("ufw allow in on {vnet} && ufw route allow in on {vnet}")
    } else if Path::new("/run/firewalld").exists() {
        format!(
            "firewall-cmd --permanent --zone=trusted --add-interface={vnet} && firewall-cmd --reload"
        )
    } else {
        return None;
    };
    Some(format!(
        "VMs on {vnet} get no address until the host's firewall accepts them: `{commands}`"
    ))
}

/// The removal of the bridge that `peerage setup` has created, if there is one.
pub(super) struct UndoPlan(Option<peerage_uplink::UndoPlan>);

impl UndoPlan {
    pub(super) async fn new(args: &SetupArgs, client: &Client) -> Result<Self, ApiError> {
        let request = uplink_request(args.bridge.clone(), client).await;
        blocking::run(|| peerage_uplink::plan_undo(&request)).map(Self).map_err(uplink_error)
    }

    pub(super) fn step(&self) -> Step {
        let details = match &self.0 {
            Some(plan) => plan.describe(),
            None => vec!["setup has created no bridge on this host".to_owned()],
        };
        Step { part: "network", changed: self.0.is_some(), details }
    }

    pub(super) fn apply(&self, args: &SetupArgs, console: &mut Console) -> Result<(), ApiError> {
        let Some(plan) = &self.0 else { return Ok(()) };
        blocking::run_with_user(args.yes, console, |user| peerage_uplink::undo(plan, user))
            .map_err(uplink_error)
    }
}

/// Adds the addresses of the other members, which can show that the host is still connected.
async fn uplink_request(bridge: Option<String>, client: &Client) -> Request {
    // Without an agent or a cluster, only the gateway can show that.
    let members = client.call(&ListMembers {}).await.unwrap_or_default();
    let others = members.iter().filter(|member| !member.is_self);
    let addresses = others.flat_map(|member| &member.addresses);
    let addresses = addresses.filter_map(|address| address.parse::<SocketAddr>().ok());
    Request { bridge, members: addresses.map(|address| address.ip()).collect() }
}

fn uplink_error(error: UplinkError) -> ApiError {
    let code = match error {
        UplinkError::InvalidName(_) | UplinkError::NotABridge(_) => ErrorCode::BadRequest,
        UplinkError::Edited { .. } | UplinkError::Obstacle(_) => ErrorCode::Refused,
        _ => ErrorCode::Failed,
    };
    ApiError::new(code, error.to_string())
}
