//! The cloud-init fields of Create VM, Clone and the form that changes them.
//!
//! cloud-init sets up the user and the network inside a VM. The methods on [`Widgets`] render
//! its fields, and those on [`Entries`] parse the submitted text.

use std::net::IpAddr;

use maud::{Markup, html};
use peerage_api::guests::vms::CloudInitOptions;
use peerage_api::guests::vms::ssh_keys::{starts_private_key, to_authorized_keys};
use peerage_api::text::strip_bom;

use super::widgets::entries::{Entries, EntryError};
use super::widgets::{Group, Widgets};
use crate::page::with_inline_code;
use crate::view::View;

/// The fields that belong under Advanced.
pub(super) const ADVANCED: [&str; 4] = ["hostname", "dns", "user_data", "raw_user_data"];

impl Entries {
    /// Fails if the user has pasted a private key instead of a public one. The key is also erased
    /// from the entries, so that it is not sent back when the form is shown again.
    pub(super) fn reject_and_erase_private_key(&mut self, view: &View) -> Result<(), EntryError> {
        let has_private_keys = self.raw("keys").lines().any(starts_private_key);
        // Further down, user-data may contain private keys, such as the guest's host keys.
        let first_line = self.raw("user_data").trim_start().lines().next();
        let is_private_user_data = first_line.is_some_and(starts_private_key);

        let mut result = Ok(());
        for (name, is_private) in [("user_data", is_private_user_data), ("keys", has_private_keys)]
        {
            if is_private {
                self.0.remove(name);
                result = Err(EntryError::at(name, view.messages().vms.private_key));
            }
        }
        result
    }

    pub(super) fn parse_cloud_init(&self, view: &View) -> Result<CloudInitOptions, EntryError> {
        let password = match self.raw("password") {
            "" => None,
            password => Some(password.to_owned()),
        };
        let is_dhcp = self.raw("ip").trim().eq_ignore_ascii_case("dhcp");
        let addresses =
            if is_dhcp { Vec::new() } else { self.items("ip").map(str::to_owned).collect() };
        let user_data = self.file_contents("user_data");
        Ok(CloudInitOptions {
            hostname: self.parse("hostname")?,
            user: self.text("user"),
            ssh_keys: self.ssh_keys()?,
            password,
            addresses,
            gateways: self.ip_addresses(view, "gateway")?,
            dns: self.ip_addresses(view, "dns")?,
            raw_user_data: user_data.is_some() && self.is_on("raw_user_data"),
            user_data,
        })
    }

    /// Returns the keys as one authorized_keys file, which nodes of every version take.
    fn ssh_keys(&self) -> Result<Vec<String>, EntryError> {
        let Some(text) = self.file_contents("keys") else { return Ok(Vec::new()) };
        let keys = to_authorized_keys(&text).map_err(|why| EntryError::at("keys", why))?;
        Ok(vec![keys.join("\n")])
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
        let fields = html! {
            (self.user_field(default_user))
            (self.password_field(""))
            (self.keys_field())
            (self.address_fields())
        };
        Group { title: "cloud-init", about, is_open: true }.render(&fields)
    }

    pub(super) fn advanced_cloud_init_fields(&self) -> Markup {
        html! {
            (self.hostname_and_dns_fields())
            (self.user_data_fields(self.view.messages().vms.user_data_help))
        }
    }

    pub(super) fn user_field(&self, default_user: &str) -> Markup {
        let label = self.view.messages().vms.user;
        self.field("user", label).placeholder(&self.default_label(default_user)).input()
    }

    pub(super) fn password_field(&self, help: &str) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            div {
                (self.field("password", labels.password).help(help).input())
                // A password is never filled in again, so the user has to retype it.
                @if !self.entries.raw("password").is_empty() {
                    p.s.warn.wrap role="status" { (labels.password_again) }
                }
            }
        }
    }

    pub(super) fn keys_field(&self) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            // The script keeps a private key from leaving the browser, and shows the template.
            div.wide data-private-key {
                (self.field("keys", labels.ssh_keys).help(labels.ssh_keys_help).textarea())
                template {
                    p.err role="alert" {
                        i.g.fail aria-hidden="true" {}
                        span { (with_inline_code(labels.private_key)) }
                    }
                }
            }
        }
    }

    pub(super) fn address_fields(&self) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            (self.field("ip", labels.ip)
                .placeholder(&self.default_label("DHCP"))
                .help(labels.ip_help)
                .input())
            (self.field("gateway", labels.gateway).input())
        }
    }

    pub(super) fn hostname_and_dns_fields(&self) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            (self.field("hostname", labels.hostname)
                .placeholder(&self.default_label(labels.name_of_vm))
                .input())
            (self.field("dns", labels.dns).help(labels.dns_help).input())
        }
    }

    pub(super) fn user_data_fields(&self, help: &str) -> Markup {
        let labels = &self.view.messages().vms;
        html! {
            (self.field("user_data", labels.user_data).help(help).textarea())
            div.wide {
                (self.field("raw_user_data", labels.raw_user_data)
                    .help(labels.raw_user_data_help)
                    .checkbox())
            }
        }
    }
}
