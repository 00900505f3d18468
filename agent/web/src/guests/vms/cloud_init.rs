//! The cloud-init fields of Create VM and Clone.
//!
//! cloud-init sets up the user and the network inside a new VM. The methods on [`Widgets`] render
//! its fields, and those on [`Entries`] parse the submitted text.

use std::net::IpAddr;

use maud::{Markup, html};
use peerage_api::text::strip_bom;
use peerage_api::vms::CloudInitOptions;

use super::entries::{Entries, EntryError};
use super::widgets::{Group, Widgets};
use crate::view::View;

/// The fields that belong under Advanced.
pub(super) const ADVANCED: [&str; 3] = ["hostname", "dns", "user_data"];

impl Entries {
    /// Fails if the user has pasted a private key instead of a public one. The key is also erased
    /// from the entries, so that it is not sent back when the form is shown again.
    pub(super) fn reject_and_erase_private_key(&mut self, view: &View) -> Result<(), EntryError> {
        let keys = self.raw("keys");
        if keys.contains("PuTTY-User-Key") || (keys.contains("BEGIN") && keys.contains("PRIVATE")) {
            self.0.remove("keys");
            return Err(EntryError::at("keys", view.messages().vms.private_key));
        }
        Ok(())
    }

    pub(super) fn parse_cloud_init(&self, view: &View) -> Result<CloudInitOptions, EntryError> {
        let password = match self.raw("password") {
            "" => None,
            password => Some(password.to_owned()),
        };
        let is_dhcp = self.raw("ip").trim().eq_ignore_ascii_case("dhcp");
        let addresses =
            if is_dhcp { Vec::new() } else { self.items("ip").map(str::to_owned).collect() };
        Ok(CloudInitOptions {
            hostname: self.parse("hostname")?,
            user: self.text("user"),
            ssh_keys: self.file_contents("keys").into_iter().collect(),
            password,
            addresses,
            gateways: self.ip_addresses(view, "gateway")?,
            dns: self.ip_addresses(view, "dns")?,
            user_data: self.file_contents("user_data"),
        })
    }

    fn ip_addresses(&self, view: &View, name: &'static str) -> Result<Vec<IpAddr>, EntryError> {
        let parsed: Result<Vec<IpAddr>, _> = self.items(name).map(str::parse).collect();
        parsed.map_err(|_| EntryError::at(name, view.messages().vms.enter_addresses))
    }

    /// Returns the untrimmed contents of a text area with Unix line breaks, unless it is blank.
    fn file_contents(&self, name: &str) -> Option<String> {
        let text = self.raw(name);
        if text.trim().is_empty() {
            return None;
        }
        // Browsers send every line break as CR LF.
        Some(strip_bom(text).replace("\r\n", "\n"))
    }
}

impl Widgets<'_> {
    pub(super) fn cloud_init_group(&self, about: &str, default_user: &str) -> Markup {
        let labels = &self.view.messages().vms;
        let fields = html! {
            (self.field("user", labels.user).placeholder(&self.default_label(default_user)).input())
            div {
                (self.field("password", labels.password).input())
                // A password is never filled in again, so the user has to retype it.
                @if !self.entries.raw("password").is_empty() {
                    p.s.warn.wrap role="status" { (labels.password_again) }
                }
            }
            (self.field("keys", labels.ssh_keys).help(labels.ssh_keys_help).textarea())
            (self.field("ip", labels.ip)
                .placeholder(&self.default_label("DHCP"))
                .help(labels.ip_help)
                .input())
            (self.field("gateway", labels.gateway).input())
        };
        Group { title: "cloud-init", about, is_open: true }.render(&fields)
    }

    pub(super) fn advanced_cloud_init_fields(&self) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            (self.field("hostname", labels.hostname)
                .placeholder(&self.default_label(labels.name_of_vm))
                .input())
            (self.field("dns", labels.dns).input())
            (self.field("user_data", labels.user_data).help(labels.user_data_help).textarea())
        }
    }
}
