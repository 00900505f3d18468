//! A minimal parser that extracts module and item paths from Rust source.

use std::iter::{self, Peekable};
use std::str::Chars;

/// The path of a module or an item.
pub(super) type Name = Vec<String>;

/// An imported path with its `as` alias, if any.
pub(super) type Leaf = (Name, Option<String>);

/// The remaining input.
type Text<'t> = Peekable<Chars<'t>>;

/// Returns whether `line` is the `mod` declaration of `file`.
pub(super) fn declares_module(line: &str, file: &str) -> bool {
    let line = line.trim_start();
    let line = match line.strip_prefix("pub") {
        Some(line) => line.trim_start_matches(|c| c != ' ').trim_start(),
        None => line,
    };
    line.strip_prefix("mod ").is_some_and(|line| line.strip_suffix(';') == Some(file))
}

/// Resolves `path`, as written in `module`, relative to the crate root. Returns `None` for paths
/// into other crates.
pub(super) fn resolve_path(path: &[String], module: &[String]) -> Option<Name> {
    let mut path = path.iter();
    let mut absolute = match path.next()?.as_str() {
        "crate" => Vec::new(),
        "self" => module.to_vec(),
        "super" => module[..module.len() - 1].to_vec(),
        _ => return None,
    };
    for name in path {
        match name.as_str() {
            "super" => drop(absolute.pop()),
            "self" => {}
            name => absolute.push(name.to_owned()),
        }
    }
    Some(absolute)
}

/// Returns all paths in `text` that start with `crate`, `super` or `self`.
pub(super) fn crate_local_paths(text: &str) -> Vec<Name> {
    let mut leaves = Vec::new();
    for head in ["crate::", "super::", "self::"] {
        for (at, _) in text.match_indices(head) {
            let previous_char = text[..at].chars().next_back();
            if !previous_char.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':') {
                parse_use_tree(&mut text[at..].chars().peekable(), &[], &mut leaves);
            }
        }
    }
    leaves.into_iter().map(|(path, _)| path).collect()
}

/// Returns all paths that `text` imports with `use`.
pub(super) fn imports(text: &str) -> Vec<Leaf> {
    text.match_indices("use ").flat_map(|(at, head)| use_tree(&text[at + head.len()..])).collect()
}

/// Returns the paths of the `use` tree at the start of `text`.
pub(super) fn use_tree(text: &str) -> Vec<Leaf> {
    let mut leaves = Vec::new();
    parse_use_tree(&mut text.chars().peekable(), &[], &mut leaves);
    leaves
}

/// Parses a path or a `use` tree, and appends each leaf with its alias to `leaves`.
fn parse_use_tree(text: &mut Text<'_>, prefix: &[String], leaves: &mut Vec<Leaf>) {
    let mut path = prefix.to_vec();
    loop {
        skip_spaces(text);
        if text.next_if_eq(&'{').is_some() {
            loop {
                skip_spaces(text);
                if text.next_if_eq(&'}').is_some() || text.peek().is_none() {
                    return;
                }
                parse_use_tree(text, &path, leaves);
                skip_spaces(text);
                if text.next_if_eq(&',').is_none() {
                    text.next_if_eq(&'}');
                    return;
                }
            }
        }
        let name = parse_identifier(text);
        if name.is_empty() {
            break;
        }
        path.push(name);
        if text.next_if_eq(&':').is_none() || text.next_if_eq(&':').is_none() {
            break;
        }
    }
    let mut ahead = text.clone();
    skip_spaces(&mut ahead);
    let alias = (parse_identifier(&mut ahead) == "as").then(|| {
        skip_spaces(&mut ahead);
        let alias = parse_identifier(&mut ahead);
        *text = ahead;
        alias
    });
    leaves.push((path, alias));
}

fn parse_identifier(text: &mut Text<'_>) -> String {
    iter::from_fn(|| text.next_if(|c| c.is_alphanumeric() || *c == '_')).collect()
}

fn skip_spaces(text: &mut Text<'_>) {
    while text.next_if(|c| c.is_whitespace()).is_some() {}
}

/// Strips comments and `#[cfg(test)]` items. Relies on rustfmt: an item ends on its first line, or
/// at the first closing bracket at its own indentation.
pub(super) fn production_code(text: &str) -> String {
    let mut kept = Vec::new();
    let mut lines = text.lines().map(|line| line.split("//").next().unwrap_or_default().trim_end());
    while let Some(line) = lines.next() {
        if line.trim() != "#[cfg(test)]" {
            kept.push(line);
            continue;
        }
        let indent = line.len() - line.trim_start().len();
        let ends = |line: &str| {
            let closes = line.get(indent..).is_some_and(|rest| rest.starts_with(['}', ']', ')']));
            closes && !line.ends_with('{')
        };
        let first = lines.by_ref().find(|line| !line.trim_start().starts_with("#["));
        if first.is_some_and(|first| !first.ends_with([';', ',', '}'])) {
            lines.by_ref().find(|line| ends(line));
        }
    }
    kept.join("\n")
}
