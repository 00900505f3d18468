//! Finds the hosts on which root has not run `peerage setup` yet, and says so once on a page.
//!
//! A page asks a bounded number of nodes. A node that does not answer is unknown, and is never
//! reported as not set up.

use std::time::Duration;

use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::setup::{GetVmSetup, VmSetup};
use peerage_server::api::NodeOutline;
use tokio::time::timeout;

use crate::page::with_inline_code;
use crate::view::View;

pub(crate) const SETUP_COMMAND: &str = "peerage setup";

/// The form for a storage like the one that `peerage setup` adds.
pub(crate) const FIRST_STORAGE_URL: &str =
    "/add/storage?type=dir&id=local&path=/mnt/local&content=images,iso,import,backup";

/// Maximum number of nodes that one page asks.
const ASKED_MAX: usize = 16;

/// How long a page waits for a node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// What a page needs from a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Vms,
    Storage,
    Network,
    Consoles,
    Logs,
    Migration,
    Backups,
}

impl Need {
    /// Returns what the documents of a section of the settings need.
    pub(crate) fn of_section(name: &str) -> Option<Self> {
        match name {
            "storage" => Some(Self::Storage),
            "network" => Some(Self::Network),
            _ => None,
        }
    }

    /// Returns the capabilities that the helper must allow.
    fn capabilities(self) -> &'static [&'static str] {
        match self {
            Self::Vms => &["vms"],
            Self::Storage => &["storage"],
            Self::Network => &["network"],
            Self::Consoles => &["consoles"],
            Self::Logs => &["logs"],
            Self::Migration => &["vms", "migration"],
            Self::Backups => &["vms", "backups"],
        }
    }

    /// Returns whether a host meets this need. For migration and backups, containers are enough.
    fn is_met_by(self, setup: &VmSetup) -> bool {
        let for_containers = match self {
            Self::Migration => Some(["containers", "migration"]),
            Self::Backups => Some(["containers", "backups"]),
            _ => None,
        };
        if for_containers.is_some_and(|needed| allows_all(setup, &needed)) {
            return true;
        }
        setup.problem.is_none() && allows_all(setup, self.capabilities())
    }

    /// Returns the sentence that says that these nodes lack it.
    pub(crate) fn describe_lack(self, view: &View, nodes: &[&str]) -> String {
        let labels = &view.messages().setup;
        let sentence = match self {
            Self::Vms => labels.no_vms,
            Self::Storage => labels.no_storage,
            Self::Network => labels.no_network,
            Self::Consoles => labels.no_consoles,
            Self::Logs => labels.no_logs,
            Self::Migration => labels.no_migration,
            Self::Backups => labels.no_backups,
        };
        sentence(&view.list_names(nodes))
    }
}

/// The answers of some nodes about one need. Nodes are given by name.
pub(crate) struct Survey<'v> {
    need: Need,
    pub(crate) ready: Vec<(&'v str, VmSetup)>,
    pub(crate) lacking: Vec<&'v str>,
    /// Those of `lacking` that allow VMs but cannot run them, each with the reason.
    problems: Vec<(&'v str, String)>,
    /// The nodes that are offline, have not answered, or refuse this user.
    pub(crate) unknown: Vec<&'v str>,
    /// The number of online nodes beyond [`ASKED_MAX`].
    pub(crate) not_asked: usize,
}

impl<'v> Survey<'v> {
    /// Asks the nodes that `is_wanted` selects, this node first.
    pub(crate) async fn ask(
        view: &'v View,
        need: Need,
        is_wanted: impl Fn(&NodeOutline) -> bool,
    ) -> Self {
        let wanted = view.permitted_nodes().iter().filter(|node| is_wanted(node));
        let (mut online, offline): (Vec<_>, Vec<_>) = wanted
            .filter(|node| !node.state.is_gone())
            .partition(|node| node.state == MemberState::Alive);
        let own_id = view.agent.id();
        online.sort_by_key(|node| node.id != own_id);
        let not_asked = online.len().saturating_sub(ASKED_MAX);
        online.truncate(ASKED_MAX);
        online.sort_by(|first, second| first.name.cmp(&second.name));

        let mut requests = Vec::new();
        for node in &online {
            let request = GetVmSetup { node: node.id.clone(), full: need == Need::Vms };
            requests.push(timeout(ANSWER_TIMEOUT, view.call(request)));
        }
        let answers = join_all(requests).await;

        let unknown = offline.into_iter().map(|node| node.name.as_str()).collect();
        let mut survey = Self {
            need,
            ready: Vec::new(),
            lacking: Vec::new(),
            problems: Vec::new(),
            unknown,
            not_asked,
        };
        for (node, answer) in online.into_iter().zip(answers) {
            match answer {
                Ok(Ok(setup)) if need.is_met_by(&setup) => survey.ready.push((&node.name, setup)),
                Ok(Ok(setup)) => {
                    survey.lacking.push(&node.name);
                    survey.problems.extend(setup.problem.map(|why| (node.name.as_str(), why)));
                }
                _ => survey.unknown.push(&node.name),
            }
        }
        survey
    }

    /// Returns whether the node with this name is known to lack what is needed.
    pub(crate) fn lacks(&self, node: &str) -> bool {
        self.lacking.contains(&node)
    }

    /// Returns whether some nodes are known to lack what is needed, and no other may have it.
    pub(crate) fn is_lacking_everywhere(&self) -> bool {
        !self.lacking.is_empty()
            && self.ready.is_empty()
            && self.unknown.is_empty()
            && self.not_asked == 0
    }

    /// Renders the nodes that lack what is needed with the command for them, if there are any.
    pub(crate) fn render_notice(&self, view: &View) -> Option<Markup> {
        if self.lacking.is_empty() {
            return None;
        }
        if view.agent.is_demo() {
            return Some(render_demo_notice(view));
        }
        let labels = &view.messages().setup;
        Some(render_notice(&html! {
            p { b { (self.need.describe_lack(view, &self.lacking)) } }
            (self.render_remedy(view))
            // These are of use without VMs too, and `peerage setup` would install QEMU.
            @if let Need::Storage | Need::Network = self.need {
                p.small { (with_inline_code(&(labels.without_vms)(self.need.capabilities()[0]))) }
            }
        }))
    }

    /// Renders what root has to do on the nodes that lack what is needed.
    pub(crate) fn render_remedy(&self, view: &View) -> Markup {
        let labels = &view.messages().setup;
        html! {
            @for (node, why) in &self.problems {
                p.break { ((labels.vms_fail)(node)) (view.render_message(why)) }
            }
            p { ((labels.run_setup)(self.lacking.len())) }
            (render_command(view, "setup-command", SETUP_COMMAND))
            @if self.not_asked > 0 { p.small { ((labels.not_asked)(self.not_asked)) } }
        }
    }
}

/// Renders the notice for the node with this name or ID, if it is known to lack what is needed.
pub(crate) async fn notice_for_node(view: &View, need: Need, node: &str) -> Option<Markup> {
    Survey::ask(view, need, |outline| outline.id == node || outline.name == node)
        .await
        .render_notice(view)
}

pub(crate) fn render_demo_notice(view: &View) -> Markup {
    let labels = &view.messages().setup;
    render_notice(&html! {
        p { b { (labels.demo) } }
        p { (labels.demo_how) }
        (render_command(view, "setup-command", SETUP_COMMAND))
    })
}

fn render_notice(content: &Markup) -> Markup {
    html! { div.notice.warned #not-set-up { i.g.warn aria-hidden="true" {} div { (content) } } }
}

/// Renders a command with its Copy button. `id` must be unique on the page.
pub(crate) fn render_command(view: &View, id: &str, command: &str) -> Markup {
    html! { div.cmd.setup { code id=(id) { (command) } (view.render_copy_button(id)) } }
}

/// Returns the bridges of a host that root can allow. The names come from another node and end up
/// in a root shell, so one that would need quotes is left out.
pub(crate) fn bridges_to_allow(setup: &VmSetup) -> impl Iterator<Item = &str> {
    setup.bridges_to_allow.iter().map(String::as_str).filter(|name| {
        name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    })
}

fn allows_all(setup: &VmSetup, capabilities: &[&str]) -> bool {
    capabilities.iter().all(|name| setup.capabilities.iter().any(|allowed| allowed == name))
}

/// Returns whether a host has a network on which a VM may get an address.
pub(crate) fn has_working_network(setup: &VmSetup) -> bool {
    setup.networks.iter().any(|name| !setup.without_dhcp.contains(name))
}

/// Returns the bridge that root should allow on a host without a working network.
pub(crate) fn best_bridge_to_allow(setup: &VmSetup) -> Option<&str> {
    bridges_to_allow(setup).find(|name| setup.without_dhcp.iter().all(|other| other != name))
}

/// Renders the command that lets the VMs of these nodes use a bridge of their hosts.
pub(crate) fn render_bridge_remedy(view: &View, bridge: &str, nodes: &[&str]) -> Markup {
    let command = format!("{SETUP_COMMAND} --bridge {bridge}");
    html! {
        p { ((view.messages().setup.bridge_not_allowed)(bridge, &view.list_names(nodes))) }
        (render_command(view, &format!("allow-{bridge}"), &command))
    }
}

/// Renders the command that gives a host without a bridge a network for VMs.
pub(crate) fn render_network_remedy(view: &View) -> Markup {
    html! {
        p { (view.messages().setup.setup_makes_network) }
        (render_command(view, "network-command", SETUP_COMMAND))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_whose_name_a_shell_would_interpret_gets_no_command() {
        let names = ["vmbr0", "br;id", "$(id)", "--nat", "", "br-lan.7"].map(str::to_owned);
        let setup = VmSetup { bridges_to_allow: names.into(), ..VmSetup::default() };
        assert_eq!(Vec::from_iter(bridges_to_allow(&setup)), ["vmbr0", "br-lan.7"]);
    }

    #[test]
    fn network_without_dhcp_is_neither_enough_nor_proposed() {
        let mut setup = VmSetup {
            networks: vec!["backend".to_owned()],
            bridges_to_allow: vec!["br1".to_owned()],
            ..VmSetup::default()
        };
        assert!(has_working_network(&setup) && best_bridge_to_allow(&setup) == Some("br1"));
        setup.without_dhcp = vec!["backend".to_owned(), "br1".to_owned()];
        assert!(!has_working_network(&setup) && best_bridge_to_allow(&setup).is_none());
    }
}
