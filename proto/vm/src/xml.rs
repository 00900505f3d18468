//! Reads and writes libvirt's XML: lookups by path, and a builder that escapes every value.

use std::fmt::{self, Display};

use roxmltree::{Document, Node};

use crate::{Result, fail};

pub(crate) fn parse(xml: &str) -> Result<Document<'_>> {
    match Document::parse(xml) {
        Ok(document) => Ok(document),
        Err(error) => fail!(Failed, "libvirt's XML cannot be parsed: {error}"),
    }
}

/// Returns the elements at a path such as `devices/disk`.
pub(crate) fn select<'a, 'x>(from: Node<'a, 'x>, path: &str) -> Vec<Node<'a, 'x>> {
    let mut nodes = vec![from];
    for name in path.split_terminator('/') {
        let children = nodes.iter().flat_map(Node::children);
        nodes = children.filter(|child| child.has_tag_name(name)).collect();
    }
    nodes
}

/// Returns the first element at a path whose `attribute` has this value.
pub(crate) fn find<'a, 'x>(
    from: Node<'a, 'x>,
    path: &str,
    attribute: &str,
    wanted: &str,
) -> Option<Node<'a, 'x>> {
    select(from, path).into_iter().find(|node| node.attribute(attribute) == Some(wanted))
}

/// Returns whether there is an element at a path.
pub(crate) fn exists(from: Node<'_, '_>, path: &str) -> bool {
    !select(from, path).is_empty()
}

/// Returns whether an element at a path has this value of `attribute`.
pub(crate) fn has(from: Node<'_, '_>, path: &str, attribute: &str, wanted: &str) -> bool {
    find(from, path, attribute, wanted).is_some()
}

/// Returns the first text at a path such as `os/type`, or the first attribute at a path such as
/// `os/type@arch`. The empty path is `from` itself.
pub(crate) fn value<'a>(from: Node<'a, '_>, path: &str) -> Option<&'a str> {
    match path.split_once('@') {
        Some((path, name)) => select(from, path).iter().find_map(|node| node.attribute(name)),
        None => select(from, path).iter().find_map(Node::text),
    }
}

/// Returns the [`value`] at a path as an owned string.
pub(crate) fn text(node: Node<'_, '_>, path: &str) -> Option<String> {
    value(node, path).map(str::to_owned)
}

/// Parses the [`value`] at a path. Returns `None` if it is missing or is not a `T`.
pub(crate) fn parse_at<T: std::str::FromStr>(node: Node<'_, '_>, path: &str) -> Option<T> {
    value(node, path)?.parse().ok()
}

/// Parses a [`value`] such as `0x1f`.
pub(crate) fn hex<T: TryFrom<u32>>(node: Node<'_, '_>, path: &str) -> Option<T> {
    let digits = value(node, path)?.strip_prefix("0x")?;
    u32::from_str_radix(digits, 16).ok()?.try_into().ok()
}

/// Returns whether XML allows the character, and it is no control other than a line feed or a tab.
pub(crate) fn is_valid_in_notes(c: char) -> bool {
    matches!(c, '\n' | '\t') || !(c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

/// An element under construction. Names are constants, and every value is escaped.
pub(crate) struct Element {
    name: &'static str,
    attributes: String,
    content: String,
}

pub(crate) fn element(name: &'static str) -> Element {
    Element { name, attributes: String::new(), content: String::new() }
}

impl Element {
    /// Adds an attribute.
    pub(crate) fn set(mut self, name: &'static str, value: impl Display) -> Self {
        self.attributes += &format!(" {name}='{}'", escape(value));
        self
    }

    /// Adds an attribute, if there is a value for it.
    pub(crate) fn set_some(self, name: &'static str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.set(name, value),
            None => self,
        }
    }

    pub(crate) fn text(mut self, text: impl Display) -> Self {
        self.content += &escape(text);
        self
    }

    /// Appends constant markup.
    pub(crate) fn markup(mut self, markup: &'static str) -> Self {
        self.content += markup;
        self
    }

    /// Appends markup that the caller has parsed, and has found to be one whole element.
    pub(crate) fn checked_markup(mut self, markup: &str) -> Self {
        self.content += markup;
        self
    }

    pub(crate) fn markup_if(self, condition: bool, markup: &'static str) -> Self {
        self.markup(if condition { markup } else { "" })
    }

    pub(crate) fn child(self, child: Self) -> Self {
        self.children([child])
    }

    /// Appends elements. Pass an `Option` for an optional child.
    pub(crate) fn children(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.content.extend(children.into_iter().map(|child| child.to_string()));
        self
    }
}

impl Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{0}{1}>{2}</{0}>", self.name, self.attributes, self.content)
    }
}

pub(crate) fn escape(value: impl Display) -> String {
    value
        .to_string()
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('\'', "&apos;")
}

/// Reads the bus, the slot and the function of a device.
pub(crate) fn parse_pci_address(node: Node<'_, '_>) -> Option<[u8; 3]> {
    Some([hex(node, "address@bus")?, hex(node, "address@slot")?, hex(node, "address@function")?])
}
