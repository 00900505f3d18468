//! The Add button, which asks for the type first.

use maud::{Markup, html};
use peerage_api::text::url_encoded;
use peerage_settings::{Section, Type};

use crate::icons::Icon;
use crate::view::View;
use crate::widgets::form::type_label;

/// Returns the URL of the form for a new document.
pub(crate) fn add_url(section: &Section, type_name: Option<&str>) -> String {
    let form = match section.name {
        "certs" => "/edit-cert".to_owned(),
        "acme/accounts" => "/acme/add-account".to_owned(),
        "acme/plugins" => "/acme/edit-plugin".to_owned(),
        name => format!("/add/{name}"),
    };
    type_name.map(|name| format!("{form}?type={name}")).unwrap_or(form)
}

/// Returns the types of a section under headings. Types that no group names form the last one.
fn group_types(view: &View, section: &Section) -> Vec<(&'static str, Vec<&'static Type>)> {
    let labels = &view.messages().lists;
    let (groups, last_heading): (&[_], _) = match section.name {
        "storage" => (
            &[
                (labels.local, "dir lvm lvmthin zfspool btrfs"),
                (labels.shared, "nfs cifs iscsi cephfs rbd pbs restic"),
            ],
            "",
        ),
        "network" => (
            &[(labels.virtual_networks, "simple vlan qinq vxlan evpn vnet subnet")],
            labels.interfaces,
        ),
        "notify" => (
            &[(labels.targets, "smtp sendmail gotify ntfy webhook slack discord telegram")],
            labels.rules,
        ),
        "acme/plugins" => (&[("HTTP", "standalone webroot proxy")], "DNS"),
        // A certificate is imported with its key, on the command line.
        "certs" => {
            return vec![(
                "",
                section.types.iter().filter(|of_type| of_type.name != "manual").collect(),
            )];
        }
        _ => (&[], ""),
    };
    let mut grouped = Vec::from_iter(groups.iter().map(|(heading, names)| {
        (*heading, Vec::from_iter(names.split(' ').filter_map(|name| section.of_type(name))))
    }));
    let others = section.types.iter().filter(|of_type| {
        groups.iter().all(|(_, names)| names.split(' ').all(|name| name != of_type.name))
    });
    grouped.push((last_heading, others.collect()));
    grouped.retain(|(_, types)| !types.is_empty());
    grouped
}

/// Renders a link to the form of each type. `query` is appended to their URLs.
pub(crate) fn render_type_links(view: &View, section: &Section, query: &str) -> Markup {
    html! {
        @for (heading, types) in group_types(view, section) {
            section {
                @if !heading.is_empty() { h2 { (heading) } }
                @for of_type in types {
                    a href={ (add_url(section, Some(of_type.name))) (query) } {
                        (type_label(view, section, of_type.name)) " "
                        small { (view.language.pick(of_type.help)) @if section.is_type_stored_only(of_type.name) { (view.messages().settings.stored_only) } }
                    }
                }
            }
        }
    }
}

/// Renders the Add button with its menu of `links`.
pub(crate) fn render_add_menu(view: &View, links: &Markup) -> Markup {
    html! { details.pop.add { summary.btn.primary.caret { (Icon::PLUS) (view.messages().forms.add) } div.type-links { (links) } } }
}

/// Renders the Add button of a section, if the user may add to it. `node` is preselected unless empty.
pub(super) fn render_add_button(view: &View, section: &Section, node: &str) -> Markup {
    let query = match node {
        "" => String::new(),
        node => format!("&nodes={}", url_encoded(node, false)),
    };
    match section.types {
        _ if !view.can_modify_setting(section.name) => Markup::default(),
        [] => {
            html! { a.btn.s-btn href=(add_url(section, None)) { (Icon::PLUS) (view.messages().forms.add) } }
        }
        _ => render_add_menu(view, &render_type_links(view, section, &query)),
    }
}
