//! The form that changes the cloud-init settings of a VM.
//!
//! It sends only the settings that the user has changed, because the guest applies again whatever a
//! change names. The password and the user-data are never shown, so a blank field keeps them.

use maud::{Markup, html};
use peerage_api::guests::vms::{CloudInitSetting, VmChanges, VmDetails};

use super::widgets::Widgets;
use super::widgets::entries::{Entries, EntryError};
use crate::view::View;

const CLEAR_PASSWORD: &str = "clear_password";
const CLEAR_USER_DATA: &str = "clear_user_data";

/// Returns the entries with which the form starts.
pub(super) fn current_entries(vm: &VmDetails) -> Entries {
    let mut entries = Entries::default();
    if let Some(settings) = &vm.cloud_init {
        entries.set("hostname", &settings.hostname);
        entries.set("user", settings.user.as_deref().unwrap_or_default());
        entries.set("keys", settings.public_keys.join("\n"));
        entries.set("ip", settings.addresses.join(", "));
        entries.set("gateway", join(&settings.gateways, ", "));
        entries.set("dns", join(&settings.dns, ", "));
    }
    entries
}

pub(super) fn join(items: &[impl ToString], separator: &str) -> String {
    let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
    texts.join(separator)
}

pub(super) fn render_fields(widgets: &Widgets<'_>, vm: &VmDetails) -> Markup {
    let labels = &widgets.view.messages().vms;
    let has_password = vm.cloud_init.as_ref().is_some_and(|settings| settings.has_password);
    let has_user_data = vm.cloud_init.as_ref().is_some_and(|settings| settings.has_user_data);
    let user_data_help = if has_user_data { labels.blank_keeps } else { labels.user_data_help };
    let has_cloud_init = vm.id.capabilities().has_cloud_init();
    let texts = widgets.view.kind_texts(vm.id.kind());
    let effect = if vm.template { labels.cloud_init_of_template } else { texts.settings_change };
    html! {
        p { (effect) }
        @if has_cloud_init { (widgets.user_field(labels.user_of_image)) }
        (widgets.password_field(if has_password { labels.blank_keeps } else { "" }))
        @if has_password { (widgets.field(CLEAR_PASSWORD, labels.clear_password).checkbox()) }
        (widgets.keys_field())
        (widgets.address_fields())
        (widgets.hostname_and_dns_fields())
        @if has_cloud_init { (widgets.user_data_fields(user_data_help)) }
        @if has_user_data { (widgets.field(CLEAR_USER_DATA, labels.clear_user_data).checkbox()) }
    }
}

/// Puts the differences between the submitted form and the VM into `changes`.
pub(super) fn parse_changes(
    view: &View,
    vm: &VmDetails,
    entries: &Entries,
    changes: &mut VmChanges,
) -> Result<(), EntryError> {
    use CloudInitSetting::{Addresses, Dns, Gateways, Hostname, Password, SshKeys, User, UserData};

    let current = current_entries(vm);
    let mut changed = Entries(entries.0.clone());
    for (name, setting) in [
        ("hostname", Hostname),
        ("user", User),
        ("keys", SshKeys),
        ("ip", Addresses),
        ("gateway", Gateways),
        ("dns", Dns),
    ] {
        let text = entries.raw(name);
        if text.split_whitespace().eq(current.raw(name).split_whitespace()) {
            changed.0.remove(name);
            continue;
        }
        let is_dhcp = setting == Addresses && text.trim().eq_ignore_ascii_case("dhcp");
        // Changed gateways are cleared first. The form lists all of them, but the API would keep
        // the old gateway of an IP version that the change does not name.
        if text.trim().is_empty() || is_dhcp || setting == Gateways {
            changes.clear_cloud_init.push(setting);
        }
    }
    for (checkbox, setting) in [(CLEAR_PASSWORD, Password), (CLEAR_USER_DATA, UserData)] {
        if entries.is_on(checkbox) {
            changes.clear_cloud_init.push(setting);
        }
    }
    changes.cloud_init = changed.parse_cloud_init(view)?;
    Ok(())
}
