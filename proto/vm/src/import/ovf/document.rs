//! Reads an untrusted descriptor. Exporters disagree about namespaces, so only local names count.

use peerage_guest::vm::printable;
use peerage_types::text::{NotText, decode_text_as};
use roxmltree::{Document, Node};

use crate::{Result, fail};

/// Maximum size of a descriptor or a manifest, in bytes.
pub const DESCRIPTOR_BYTES_MAX: u64 = 1536 << 10;
/// Maximum nesting of elements. The parser needs stack space for each level.
const DEPTH_MAX: usize = 40;
/// Maximum number of attributes of one element, and of namespace declarations in all. The parser's time
/// grows with their squares.
const ATTRIBUTES_MAX: usize = 256;
const NAMESPACES_MAX: usize = 1000;

/// Decodes a descriptor or a manifest, in the encoding that its XML declaration names.
///
/// # Errors
/// It is not text in that encoding.
pub fn decode_document(bytes: &[u8]) -> std::result::Result<String, NotText> {
    let text = decode_text_as(bytes, declared_encoding(bytes).unwrap_or("UTF-8"))?;
    Ok(text.trim_matches('\0').trim().to_owned())
}

fn declared_encoding(bytes: &[u8]) -> Option<&str> {
    let declaration = bytes.trim_ascii_start().strip_prefix(b"<?xml")?.utf8_chunks().next()?;
    let (attributes, _) = declaration.valid().split_once("?>")?;
    attributes.split_once("encoding")?.1.split(['"', '\'']).nth(1)
}

/// Parses a descriptor. The parser refuses a DTD, and so all external entities.
pub(super) fn parse_document(text: &str) -> Result<Document<'_>> {
    check_limits(text)?;
    match Document::parse(text) {
        Ok(document) => Ok(document),
        Err(why) => fail!(
            Invalid,
            "the OVF descriptor is invalid ({}): export the VM again",
            printable(why)
        ),
    }
}

/// Scans the tags before the parser sees them, because that has no limits of its own.
fn check_limits(mut text: &str) -> Result<()> {
    if text.matches("xmlns").count() > NAMESPACES_MAX {
        fail!(Invalid, "the OVF descriptor declares more than {NAMESPACES_MAX} namespaces");
    }
    let mut depth = 0_usize;
    while let Some((_, tag)) = text.split_once('<') {
        // Comments, CDATA and processing instructions contain no markup.
        let mut opaque = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")].into_iter();
        if let Some((start, end)) = opaque.find(|(start, _)| tag.starts_with(start)) {
            text = tag[start.len()..].split_once(end).unwrap_or_default().1;
            continue;
        }

        let (length, attributes) = measure_tag(tag);
        let (inside, rest) = tag.split_at(length);
        if inside.starts_with('/') {
            depth = depth.saturating_sub(1);
        } else if !inside.ends_with('/') {
            depth += 1;
        }
        if depth > DEPTH_MAX {
            fail!(Invalid, "the OVF descriptor has more than {DEPTH_MAX} levels of elements");
        }
        if attributes > ATTRIBUTES_MAX {
            fail!(
                Invalid,
                "the OVF descriptor has an element with more than {ATTRIBUTES_MAX} attributes"
            );
        }
        text = rest;
    }
    Ok(())
}

/// Returns the length of a tag up to its `>`, and the number of its attributes.
fn measure_tag(tag: &str) -> (usize, usize) {
    let mut quote = None;
    let mut attributes = 0;
    for (offset, c) in tag.char_indices() {
        match (quote, c) {
            (None, '>') => return (offset, attributes),
            (None, '"' | '\'') => quote = Some(c),
            (None, '=') => attributes += 1,
            (Some(open), _) if c == open => quote = None,
            _ => {}
        }
    }
    (tag.len(), attributes)
}

/// Returns the elements with this name at or below `node`.
pub(super) fn find_all<'a, 'x>(
    node: Node<'a, 'x>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'x>> {
    node.descendants().filter(move |node| node.tag_name().name() == name)
}

pub(super) fn find_first<'a, 'x>(node: Node<'a, 'x>, name: &'static str) -> Option<Node<'a, 'x>> {
    find_all(node, name).next()
}

pub(super) fn first_text<'a>(node: Node<'a, '_>, name: &'static str) -> Option<&'a str> {
    find_first(node, name)?.text()
}

pub(super) fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    node.attributes().find(|attribute| attribute.name() == name).map(|attribute| attribute.value())
}

pub(super) fn child_text<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let child = node.children().find(|child| child.tag_name().name().eq_ignore_ascii_case(name))?;
    child.text().map(str::trim)
}

/// Converts a number with a unit such as `byte * 2^20` or `MegaBytes` (DMTF DSP0004).
pub(super) fn to_bytes(quantity: &str, unit: &str) -> Result<u64> {
    let unit = unit.to_ascii_lowercase();
    let mut factors = unit.split('*').chain([quantity]).map(parse_factor);
    match factors.try_fold(1_u64, |product, factor| product.checked_mul(factor?)) {
        Some(bytes) => Ok(bytes),
        None => {
            let size = printable(format_args!("{quantity} {unit}"));
            fail!(Invalid, "the OVF descriptor has the invalid size {size:?}: export the VM again")
        }
    }
}

fn parse_factor(text: &str) -> Option<u64> {
    match text.trim().trim_end_matches('s') {
        "byte" => Some(1),
        "kilobyte" | "kb" => Some(1 << 10),
        "megabyte" | "mb" => Some(1 << 20),
        "gigabyte" | "gb" => Some(1 << 30),
        number => {
            let (base, exponent) = number.split_once('^').unwrap_or((number, "1"));
            base.trim().parse::<u64>().ok()?.checked_pow(exponent.trim().parse().ok()?)
        }
    }
}
