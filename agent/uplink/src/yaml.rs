//! The YAML of netplan, as a tree that keeps the order of keys and the spelling of scalars.

use std::collections::BTreeMap;
use std::path::Path;

use granit_parser::{Event, Parser, ScalarStyle, StrInput};

use crate::Obstacle;

const DEPTH_MAX: usize = 16;

/// Limits what nested aliases can expand to.
const NODES_MAX: usize = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Node {
    /// A scalar as it is written, with its quotes.
    Scalar(String),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Map(pub(crate) Vec<Entry>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) value: Node,
    pub(crate) line: usize,
}

impl Node {
    pub(crate) fn plain(value: impl ToString) -> Self {
        Self::Scalar(value.to_string())
    }

    pub(crate) fn quoted(text: &str) -> Self {
        Self::Scalar(serde_json::Value::from(text).to_string())
    }

    fn count(&self) -> usize {
        match self {
            Self::Scalar(_) => 1,
            Self::List(items) => 1 + items.iter().map(Self::count).sum::<usize>(),
            Self::Map(map) => 1 + map.0.iter().map(|entry| entry.value.count()).sum::<usize>(),
        }
    }

    /// Writes what follows a key's colon or a list's dash.
    fn write(&self, indent: usize, out: &mut String) {
        match self {
            Self::Scalar(text) if text.is_empty() => out.push('\n'),
            Self::Scalar(text) => *out += &format!(" {text}\n"),
            Self::List(items) if items.is_empty() => *out += " []\n",
            Self::Map(map) if map.0.is_empty() => *out += " {}\n",
            Self::Map(map) => {
                out.push('\n');
                map.write(indent, out);
            }
            Self::List(items) => {
                out.push('\n');
                for item in items {
                    let mut text = String::new();
                    item.write(indent + 2, &mut text);
                    *out += &format!("{:indent$}- {}\n", "", text.trim());
                }
            }
        }
    }
}

impl Map {
    /// Parses a file with at most one document. Comments are dropped, and aliases are expanded.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Self, Obstacle> {
        let parser = Parser::new_from_str(text);
        let mut reader =
            Reader { parser, path, anchors: BTreeMap::new(), aliased_nodes: 0, line: 1 };
        let mut root = None;
        loop {
            match reader.next_event()? {
                Event::StreamEnd { .. } => return Ok(root.unwrap_or_default()),
                event if event.is_node() => match reader.read_node(event, 0)? {
                    Node::Map(map) if root.is_none() => root = Some(map),
                    Node::Scalar(text) if text.is_empty() || text == "~" => {}
                    _ => return Err(reader.error("the file is not a single map")),
                },
                _ => {}
            }
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Node> {
        self.0.iter().find(|entry| entry.key == key).map(|entry| &entry.value)
    }

    /// Returns the map that these keys lead to.
    pub(crate) fn map(&self, keys: &[&str]) -> Option<&Self> {
        keys.iter().try_fold(self, |map, key| match map.get(key)? {
            Node::Map(inner) => Some(inner),
            _ => None,
        })
    }

    /// Returns a scalar without its quotes.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Node::Scalar(text) => Some(text.trim_matches('"')),
            _ => None,
        }
    }

    /// Sets the value that these keys lead to, and creates the maps on the way.
    pub(crate) fn set(&mut self, keys: &[&str], value: Node) {
        let Some((key, rest)) = keys.split_first() else { return };
        let value = if rest.is_empty() {
            value
        } else {
            let mut inner = self.map(&[key]).cloned().unwrap_or_default();
            inner.set(rest, value);
            Node::Map(inner)
        };
        match self.0.iter_mut().find(|entry| entry.key == *key) {
            Some(entry) => entry.value = value,
            None => self.0.push(Entry { key: (*key).to_owned(), value, line: 0 }),
        }
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = String::new();
        self.write(0, &mut text);
        text
    }

    fn write(&self, indent: usize, out: &mut String) {
        for Entry { key, value, .. } in &self.0 {
            let is_plain = key.starts_with(char::is_alphanumeric)
                && key.chars().all(|c| c.is_alphanumeric() || "-_./".contains(c));
            let key =
                if is_plain { key.clone() } else { serde_json::Value::from(&**key).to_string() };
            *out += &format!("{:indent$}{key}:", "");
            value.write(indent + 2, out);
        }
    }
}

struct Reader<'t> {
    parser: Parser<'t, StrInput<'t>>,
    path: &'t Path,
    anchors: BTreeMap<usize, Node>,
    /// The number of nodes that aliases have expanded to.
    aliased_nodes: usize,
    line: usize,
}

impl<'t> Reader<'t> {
    fn error(&self, reason: impl ToString) -> Obstacle {
        Obstacle::at(self.path, self.line, reason.to_string())
    }

    fn next_event(&mut self) -> Result<Event<'t>, Obstacle> {
        let next = self.parser.next_event().ok_or_else(|| self.error("the file ends early"))?;
        let (event, span) = next.map_err(|error| self.error(error))?;
        self.line = span.start.line();
        Ok(event)
    }

    fn read_node(&mut self, event: Event<'t>, depth: usize) -> Result<Node, Obstacle> {
        if depth > DEPTH_MAX || self.aliased_nodes > NODES_MAX || event.tag().is_some() {
            return Err(self.error("this value has a tag, or is too large"));
        }
        let anchor = event.anchor_id();
        let node = match event {
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).cloned();
                let node = node.ok_or_else(|| self.error("an alias refers to its own anchor"))?;
                self.aliased_nodes += node.count();
                return Ok(node);
            }
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. }
                if !value.contains('\n') =>
            {
                Node::plain(value)
            }
            Event::Scalar { value, .. } => Node::quoted(&value),
            Event::SequenceStart { .. } => Node::List(self.read_list(depth)?),
            Event::MappingStart { .. } => Node::Map(self.read_map(depth)?),
            _ => return Err(self.error("a value is missing")),
        };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn read_list(&mut self, depth: usize) -> Result<Vec<Node>, Obstacle> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd { .. } => return Ok(items),
                event => items.push(self.read_node(event, depth + 1)?),
            }
        }
    }

    fn read_map(&mut self, depth: usize) -> Result<Map, Obstacle> {
        let mut map = Map::default();
        loop {
            let key = match self.next_event()? {
                Event::MappingEnd { .. } => return Ok(map),
                Event::Scalar { value, .. } => value.to_string(),
                _ => return Err(self.error("a key is not a string")),
            };
            if map.get(&key).is_some() {
                return Err(self.error(format!("the key {key} appears twice")));
            }
            let line = self.line;
            let event = self.next_event()?;
            map.0.push(Entry { key, value: self.read_node(event, depth + 1)?, line });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_meaning() {
        let text = "# c\na: &x {b: [010, '#: y', {c: yes, d: [e]}], f: []} # c\n\"*\": *x\n";
        let inner =
            "  b:\n    - 010\n    - \"#: y\"\n    - c: yes\n      d:\n        - e\n  f: []\n";
        let written = Map::parse(Path::new("f"), text).unwrap().to_text();
        assert_eq!(written, format!("a:\n{inner}\"*\":\n{inner}"));
        assert_eq!(Map::parse(Path::new("f"), &written).unwrap().to_text(), written);
    }

    #[test]
    fn ambiguous_files_are_refused() {
        for text in ["a: 1\na: 2", "a: 1\n---\nb: 2", "a: !!binary x", "a: [", "- a"] {
            assert!(Map::parse(Path::new("f"), text).is_err(), "{text}");
        }
    }
}
