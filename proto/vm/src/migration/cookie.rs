//! Rebuilds the XML cookies that libvirt's migration phases pass between the hosts (libvirt's
//! `qemu_migration_cookie.c`).
//!
//! A cookie can hold a whole domain definition, or an address to connect to. Only the elements that
//! a migration needs are kept, and only with values that are plain words.

use peerage_guest::vm::MigrationId;
use roxmltree::Node;

use crate::spec::VmSpec;
use crate::xml::{element, parse, value};
use crate::{Result, fail};

/// The elements that are kept with their children.
const KEPT: [&str; 5] = ["feature", "nbd", "statistics", "cpu", "capabilities"];

/// The most levels in a kept element, including itself. No such element has grandchildren.
const DEPTH_MAX: usize = 2;

/// Rebuilds a cookie from the other host, so that it is safe to pass to this host's libvirt.
///
/// The migration's ID stands in for the other host's UUID. libvirt refuses a cookie with the UUID
/// of its own host, and cloned hosts and some mainboards share a UUID.
///
/// # Errors
/// The cookie holds a domain definition, or a value that is not a plain word.
pub fn sanitize_cookie(cookie: &str, spec: &VmSpec, migration: &MigrationId) -> Result<String> {
    let document = parse(cookie)?;
    let mut content = [
        element("name").text(&spec.name),
        element("uuid").text(&spec.id),
        element("hostname").text("peer"),
        element("hostuuid").text(migration),
    ]
    .map(|element| element.to_string())
    .concat();

    for child in document.root_element().children().filter(Node::is_element) {
        let name = child.tag_name().name();
        // A domain definition is refused. Any other element that is not needed is dropped.
        let sanitized = match name {
            "domain" => None,
            _ if KEPT.contains(&name) => rebuild_element(child, 1),
            _ => continue,
        };
        let Some(xml) = sanitized else {
            fail!(Refused, "the other node has sent migration data with an invalid element {name}");
        };
        content += &xml;
    }
    Ok(format!("<qemu-migration>{content}</qemu-migration>"))
}

/// Returns how long the source's VM had been paused when its Perform phase returned this cookie.
pub fn downtime_ms(cookie: &str) -> Option<u64> {
    let document = parse(cookie).ok()?;
    value(document.root_element(), "statistics/downtime")?.parse().ok()
}

/// Returns the XML of an element and its children, or `None` if the element is nested too deeply,
/// or has a name or a value that is not a plain word.
fn rebuild_element(node: Node<'_, '_>, depth: usize) -> Option<String> {
    if depth > DEPTH_MAX {
        return None;
    }

    let name = plain_word(node.tag_name().name())?;
    let mut xml = format!("<{name}");
    for attribute in node.attributes() {
        // libvirt writes no prefixes. Without its prefix, `a:x` could duplicate `x`.
        if attribute.namespace().is_some() {
            return None;
        }
        xml += &format!(" {}='{}'", plain_word(attribute.name())?, plain_word(attribute.value())?);
    }
    let text = node.text().unwrap_or_default().trim();
    xml += &format!(">{}", plain_word(text)?);
    for child in node.children().filter(Node::is_element) {
        xml += &rebuild_element(child, depth + 1)?;
    }
    xml += &format!("</{name}>");
    Some(xml)
}

/// Returns `text` if it has only letters, digits, dots, underscores and hyphens.
fn plain_word(text: &str) -> Option<&str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_plain { Some(text) } else { None }
}
