//! Builds values from the events of a YAML parser.
//!
//! A deserializer would resolve `01234` or `1.10` to a number and drop unknown tags before we see
//! them. Here an unquoted scalar is a number only if it prints back unchanged, as on the command
//! line. Merge keys (`<<`) follow <https://yaml.org/type/merge.html>.

use std::collections::BTreeMap;

use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use serde_json::Value;

use super::FormatError;
use super::node::{Node, is_json_spelling};

/// Maximum nesting of lists and maps, including that of the values of aliases.
const DEPTH_MAX: usize = 64;

/// Maximum estimated memory for the copies that anchors and aliases make, in bytes.
const COPIED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Estimated memory of a value and of an empty map, in bytes.
const VALUE_BYTES: usize = 64;
const MAP_BYTES: usize = 768;

/// Parses each YAML document in `text` that is not empty.
pub(super) fn read(text: &str) -> Result<Vec<Node>, FormatError> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        copied_bytes: 0,
        line: 1,
    };
    let mut roots = Vec::new();
    loop {
        match reader.next_event()? {
            Event::StreamEnd { .. } => return Ok(roots),
            event if event.is_node() => match reader.read_node(event, 0)? {
                Node::Value(Value::Null) => {}
                root => roots.push(root),
            },
            _ => {}
        }
    }
}

struct Reader<'t> {
    parser: Parser<'t, StrInput<'t>>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
    /// The line of the latest event.
    line: usize,
}

impl<'t> Reader<'t> {
    fn next_event(&mut self) -> Result<Event<'t>, FormatError> {
        let next = self.parser.next_event().ok_or_else(|| self.error("the file ends early"))?;
        let (event, span) = next?;
        self.line = span.start.line();
        Ok(event)
    }

    fn error(&self, message: &str) -> FormatError {
        FormatError::YamlContent { line: self.line, message: message.to_owned() }
    }

    /// Reads the value that begins with `event`.
    fn read_node(&mut self, event: Event<'t>, depth: usize) -> Result<Node, FormatError> {
        let tag = event.tag().map(|tag| self.core_tag(tag)).transpose()?;
        let anchor = event.anchor_id();
        let node = match event {
            _ if depth > DEPTH_MAX => return Err(self.error("it is nested too deeply")),
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).cloned();
                let node = node.ok_or_else(|| self.error("an alias refers to its own anchor"))?;
                self.charge_copy(&node, depth)?;
                return Ok(node);
            }
            Event::Scalar { value, style, .. } => match tag {
                None if matches!(style, ScalarStyle::Plain { .. }) => resolve_plain(&value),
                None | Some("str") => Node::Value(Value::String(value.into())),
                Some(tag) => resolve_tagged(&value, tag)
                    .ok_or_else(|| self.error(&format!("the value is not a plain !!{tag}")))?,
            },
            Event::SequenceStart { .. } => self.read_list(depth)?,
            Event::MappingStart { .. } => self.read_map(depth)?,
            _ => return Err(self.error("a value is missing")),
        };
        if let Some(anchor) = anchor {
            self.charge_copy(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// Returns the name of a tag of the YAML core schema, and rejects any other tag.
    fn core_tag(&self, tag: &Tag) -> Result<&'static str, FormatError> {
        let name = if tag.original() == "!" { Some("str") } else { tag.core_suffix() };
        let known = ["bool", "float", "int", "map", "null", "seq", "str"];
        known.into_iter().find(|known| Some(*known) == name).ok_or_else(|| {
            self.error(&format!(
                "the tag {:.60} is not supported: write the value itself, in quotes if it begins \
                 with !",
                tag.original()
            ))
        })
    }

    fn read_list(&mut self, depth: usize) -> Result<Node, FormatError> {
        let mut list = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd { .. } => return Ok(Node::List(list)),
                event => list.push(self.read_node(event, depth + 1)?),
            }
        }
    }

    fn read_map(&mut self, depth: usize) -> Result<Node, FormatError> {
        let mut map = BTreeMap::new();
        let mut merged = Vec::new();
        loop {
            let event = self.next_event()?;
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }
            let is_merge = matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. })));
            let key = self.read_key(event, depth + 1)?;
            if map.contains_key(&key) {
                return Err(self.error(&format!("the key {key:.60?} appears twice in one map")));
            }
            let event = self.next_event()?;
            match self.read_node(event, depth + 1)? {
                Node::List(sources) if is_merge => merged.extend(sources),
                source if is_merge => merged.push(source),
                value => drop(map.insert(key, value)),
            }
        }

        // The map's own keys take precedence, and then those of the earlier sources.
        for source in merged {
            let Node::Map(source) = source else {
                return Err(self.error("<< must be followed by a map, or a list of maps"));
            };
            for (key, value) in source {
                map.entry(key).or_insert(value);
            }
        }
        Ok(Node::Map(map))
    }

    /// Reads a key. A scalar is taken as it is written, even if it looks like a number.
    fn read_key(&mut self, event: Event<'t>, depth: usize) -> Result<String, FormatError> {
        let written = event.scalar().map(|(text, _)| text.to_owned());
        let as_written = true;
        match (written, self.read_node(event, depth)?.into_value(as_written)) {
            (Some(key), _) | (None, Value::String(key)) => Ok(key),
            _ => {
                Err(self
                    .error("a key is not a string: put a value that begins with { or [ in quotes"))
            }
        }
    }

    /// Counts a copy against the limits, since nested aliases grow exponentially.
    fn charge_copy(&mut self, node: &Node, depth: usize) -> Result<(), FormatError> {
        self.copied_bytes += VALUE_BYTES
            + match node {
                Node::Value(value) => value.as_str().map_or(0, str::len),
                Node::Literal { written, .. } => written.len(),
                Node::List(_) => 0,
                Node::Map(map) => MAP_BYTES + map.keys().map(String::len).sum::<usize>(),
            };
        if self.copied_bytes > COPIED_BYTES_MAX || depth > DEPTH_MAX {
            return Err(self.error("its aliases expand to too much data"));
        }
        match node {
            Node::List(list) => list.iter().try_for_each(|item| self.charge_copy(item, depth + 1)),
            Node::Map(map) => map.values().try_for_each(|item| self.charge_copy(item, depth + 1)),
            Node::Value(_) | Node::Literal { .. } => Ok(()),
        }
    }
}

/// Resolves an unquoted scalar. Anything but a boolean, null or a number in JSON's own spelling is
/// a string.
fn resolve_plain(text: &str) -> Node {
    match text {
        "" | "~" | "null" => Node::Value(Value::Null),
        "Null" | "NULL" => Node::literal(text, Some(Value::Null)),
        "true" | "True" | "TRUE" => Node::literal(text, Some(true.into())),
        "false" | "False" | "FALSE" => Node::literal(text, Some(false.into())),
        _ => match text.parse().map(Value::Number) {
            Ok(number) if is_json_spelling(text, &number) => Node::Value(number),
            _ => Node::Value(text.into()),
        },
    }
}

/// Resolves a scalar with an explicit tag, or returns `None` if it is not of that type.
fn resolve_tagged(text: &str, tag: &str) -> Option<Node> {
    let number = crate::values::parse_json_strict::<serde_json::Number>(text).ok();
    let as_written = false;
    let value = match tag {
        "int" => number.filter(|number| !number.is_f64()).map(Value::Number),
        "float" => number.map(Value::Number),
        "bool" => Some(resolve_plain(text).into_value(as_written)).filter(Value::is_boolean),
        "null" => Some(resolve_plain(text).into_value(as_written)).filter(Value::is_null),
        _ => None,
    };
    value.map(Node::Value)
}
