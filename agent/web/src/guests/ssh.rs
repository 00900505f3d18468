//! The `ssh` command on the page of a VM.

use std::time::Duration;

use maud::{Markup, html};
use peerage_api::guests::Guest;
use peerage_api::guests::ssh::{GetVmSsh, SshRoute};
use tokio::time::timeout;

use crate::view::View;

/// How long the page waits for the VM's node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Renders an entry of the description list, for a VM that has cloud-init settings and an address.
/// The page does not test the command, and has no entry if the VM's node does not answer.
pub(super) async fn render_ssh_command(view: &View, guest: &Guest) -> Markup {
    let Ok(uuid) = guest.key.parse() else { return html! {} };
    if !guest.is_manageable() || guest.addresses.is_empty() || guest.age_s.is_some() {
        return html! {};
    }
    let request = GetVmSsh { node: guest.node_id.clone(), uuid, check: false };
    let Ok(Ok(ssh)) = timeout(TIMEOUT, view.call(request)).await else { return html! {} };
    let best = ssh.addresses.iter().min_by_key(|entry| entry.behind_node);
    let Some(entry) = best.filter(|_| ssh.has_cloud_init) else { return html! {} };

    let route = if entry.behind_node { SshRoute::ThroughNode } else { SshRoute::Direct };
    html! {
        dt { "SSH" }
        dd {
            code.break #ssh-command { (ssh.command(entry.address, route)) }
            " "
            (view.render_copy_button("ssh-command"))
            @if ssh.user.is_none() { p.soft { (view.messages().guests.ssh_user_unknown) } }
        }
    }
}
