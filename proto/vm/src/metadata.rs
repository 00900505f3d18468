//! What other programs keep in a domain's `<metadata>`, such as the operating system for
//! virt-manager. peerage passes it on unread.

use roxmltree::{Document, Node};
use serde::{Deserialize, Serialize};

use crate::xml::{Element, element, escape, select};

/// Maximum size of one program's metadata, in bytes.
const BYTES_MAX: usize = 16 << 10;

/// Maximum number of its tags. The parser needs stack space for each level of nesting.
const TAGS_MAX: usize = 400;

/// The names of peerage's own elements, which are looked up without their namespace.
const OWN_ELEMENTS: [&str; 3] = ["template", "passthrough", "incoming"];

/// The namespace of the VM's name, where that differs from the name of its domain.
pub(crate) const NAME_NAMESPACE: &str = "urn:peerage:name";

/// The namespace of the VM's start order, which a drain reads from the list of guests.
pub(crate) const STARTUP_NAMESPACE: &str = "urn:peerage:startup";

/// The namespace of the mark of a VM with failover, which the hook's script looks for.
pub(crate) const FAILOVER_NAMESPACE: &str = "urn:peerage:failover";

/// The namespace of the VLANs that the cards of a running domain have now.
pub const VLANS_NAMESPACE: &str = "urn:peerage:vlans";

/// Returns peerage's element of this namespace in a `<domain>`.
pub(crate) fn own_element<'a, 'x>(root: Node<'a, 'x>, namespace: &str) -> Option<Node<'a, 'x>> {
    let containers = select(root, "metadata");
    let mut nodes = containers.iter().flat_map(Node::children);
    nodes.find(|node| node.tag_name().namespace() == Some(namespace))
}

/// Returns whether a child of `<metadata>` has one of these namespaces.
pub(crate) fn is_own_mark(node: Node<'_, '_>) -> bool {
    matches!(
        node.tag_name().namespace(),
        Some(NAME_NAMESPACE | STARTUP_NAMESPACE | FAILOVER_NAMESPACE | VLANS_NAMESPACE)
    )
}

/// The text of exactly one element, in another program's namespace. A backup or a migration can
/// forge it, so it is checked whenever it is read: it cannot end `<metadata>`, or pass for peerage's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ForeignMetadata(String);

/// A text cannot be [`ForeignMetadata`].
#[derive(Debug, thiserror::Error)]
#[error("the metadata of another program is invalid or too large")]
pub struct MetadataError;

impl TryFrom<String> for ForeignMetadata {
    type Error = MetadataError;

    fn try_from(text: String) -> Result<Self, MetadataError> {
        if text.len() > BYTES_MAX || text.matches('<').count() > TAGS_MAX {
            return Err(MetadataError);
        }
        let document = Document::parse(&text).map_err(|_| MetadataError)?;
        let root = document.root_element();
        let name = root.tag_name();
        let is_foreign = name.namespace().is_some_and(|uri| !uri.starts_with("urn:peerage"))
            && !OWN_ELEMENTS.contains(&name.name())
            && !text.contains("<peerage:");
        let is_whole_text = root.range() == (0..text.len());
        if !is_foreign || !is_whole_text {
            return Err(MetadataError);
        }
        Ok(Self(text))
    }
}

impl ForeignMetadata {
    /// Reads a child of `<metadata>`, and adds the namespace declarations that it inherits.
    pub(crate) fn from_node(node: Node<'_, '_>) -> Result<Self, MetadataError> {
        let text = &node.document().input_text()[node.range()];
        if let Ok(complete) = Self::try_from(text.to_owned()) {
            return Ok(complete);
        }

        let name_end = text.find([' ', '\n', '/', '>']).ok_or(MetadataError)?;
        let (start, rest) = text.split_at(name_end);
        let mut declarations = String::new();
        for namespace in node.namespaces() {
            if let Some(prefix) = namespace.name()
                && !text.contains(&format!("xmlns:{prefix}="))
            {
                declarations += &format!(" xmlns:{prefix}='{}'", escape(namespace.uri()));
            }
        }
        Self::try_from(format!("{start}{declarations}{rest}"))
    }

    /// Returns its names, attributes and texts.
    fn contents(&self) -> Vec<String> {
        let mut contents = Vec::new();
        for node in Document::parse(&self.0).iter().flat_map(Document::descendants) {
            if node.is_element() {
                contents.push(format!("{:?}", node.tag_name()));
                contents.extend(node.attributes().map(|one| [one.name(), one.value()].join("=")));
            } else if let Some(text) = node.text().filter(|text| !text.trim().is_empty()) {
                contents.push(text.to_owned());
            }
        }
        contents
    }

    /// Cockpit keeps the passwords of a guest here, in clear text, until the guest is installed.
    pub(crate) fn may_have_secrets(&self) -> bool {
        self.0.to_ascii_lowercase().contains("password")
    }
}

/// Compares without the indentation and the quotes, which libvirt changes.
pub fn have_same_contents(first: &[ForeignMetadata], second: &[ForeignMetadata]) -> bool {
    first.iter().map(ForeignMetadata::contents).eq(second.iter().map(ForeignMetadata::contents))
}

/// Reads the metadata of a `<domain>`. An element that cannot be kept is an obstacle.
pub(crate) fn parse_metadata(root: Node<'_, '_>) -> Vec<ForeignMetadata> {
    let containers = select(root, "metadata");
    let nodes = containers.iter().flat_map(Node::children).filter(Node::is_element);
    nodes.filter_map(|node| ForeignMetadata::from_node(node).ok()).collect()
}

pub(crate) fn metadata_element(entries: &[ForeignMetadata]) -> Element {
    let mut metadata = element("metadata");
    for ForeignMetadata(text) in entries {
        metadata = metadata.checked_markup(text);
    }
    metadata
}
