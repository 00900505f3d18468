//! Splits a `.fw` file into its sections.

use std::collections::BTreeMap;

use super::{Loss, loss};
use crate::name::Name;

/// Maximum number of lines that are read.
const LINES_MAX: usize = 50_000;

pub(super) const UNREADABLE: &str = "it cannot be read, so it is left out";

/// The lines of each section, with their comments.
#[derive(Default)]
pub(super) struct File<'t> {
    /// The keys and the values, in lowercase.
    pub(super) options: BTreeMap<String, String>,
    pub(super) aliases: Vec<&'t str>,
    pub(super) sets: BTreeMap<Name, Vec<&'t str>>,
    pub(super) groups: BTreeMap<Name, Vec<&'t str>>,
    pub(super) rules: Vec<&'t str>,
}

impl<'t> File<'t> {
    pub(super) fn parse(text: &'t str, losses: &mut Vec<Loss>) -> Self {
        let mut file = Self::default();
        let mut options = Vec::new();
        let mut ignored = Vec::new();
        let mut section = &mut ignored;
        let mut lines = peerage_types::text::strip_bom(text)
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        for line in lines.by_ref().take(LINES_MAX) {
            let Some(header) =
                without_comment(line).strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
            else {
                section.push(line);
                continue;
            };
            let (kind, name) = header.split_once(' ').unwrap_or((header, ""));
            section = match (kind.to_ascii_lowercase().as_str(), name.trim().parse()) {
                ("options", _) => &mut options,
                ("aliases", _) => &mut file.aliases,
                ("rules", _) => &mut file.rules,
                ("ipset", Ok(name)) => file.sets.entry(name).or_default(),
                ("group", Ok(name)) => file.groups.entry(name).or_default(),
                _ => &mut ignored,
            };
        }

        for line in options {
            match without_comment(line).to_ascii_lowercase().split_once(':') {
                Some((key, value)) => {
                    file.options.extend([(key.trim().into(), value.trim().into())])
                }
                None => ignored.push(line),
            }
        }
        losses.extend(ignored.iter().map(|line| loss(line, UNREADABLE)));
        losses.extend(
            lines
                .next()
                .map(|line| loss(line, "the file is too long, so this and the rest is left out")),
        );
        file
    }

    pub(super) fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }
}

pub(super) fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}
