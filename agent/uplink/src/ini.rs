//! The files of systemd-networkd and NetworkManager. Sections and keys can repeat, and their order
//! matters.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::Obstacle;

#[derive(Debug, Clone, Default)]
pub(crate) struct Ini {
    pub(crate) sections: Vec<Section>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Section {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) line: usize,
    pub(crate) entries: Vec<Entry>,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) line: usize,
}

impl Ini {
    /// Parses a file, without its comments. A backslash continues a line.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Self, Obstacle> {
        let mut sections: Vec<Section> = Vec::new();
        let numbered = (1..).zip(text.lines().map(str::trim));
        let mut lines = numbered.filter(|(_, text)| !text.starts_with(['#', ';']));
        while let Some((line, first)) = lines.next() {
            let mut text = first.to_owned();
            while text.ends_with('\\') && !text.ends_with("\\\\") {
                text.pop();
                text.push(' ');
                text.extend(lines.next().map(|(_, next)| next));
            }

            if let Some(name) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                let name = name.to_owned();
                sections.push(Section { name, path: path.to_owned(), line, entries: Vec::new() });
            } else if let Some((key, value)) = text.split_once('=')
                && let Some(section) = sections.last_mut()
            {
                let key = key.trim().to_owned();
                section.entries.push(Entry { key, value: value.trim().to_owned(), line });
            } else if !text.is_empty() {
                return Err(Obstacle::at(path, line, "this is neither a section nor a setting"));
            }
        }
        Ok(Self { sections })
    }

    /// Returns the last value of a key.
    pub(crate) fn get(&self, section: &str, key: &str) -> Option<&str> {
        let sections = self.sections.iter().filter(|candidate| candidate.name == section);
        let entry =
            sections.flat_map(|section| &section.entries).rfind(|entry| entry.key == key)?;
        Some(&entry.value)
    }

    pub(crate) fn remove(&mut self, section: &str, key: &str) {
        for section in self.sections.iter_mut().filter(|candidate| candidate.name == section) {
            section.entries.retain(|entry| entry.key != key);
        }
    }

    /// Replaces all values of a key.
    pub(crate) fn set(&mut self, section: &str, key: &str, value: impl ToString) {
        self.remove(section, key);
        let entry = Entry { key: key.to_owned(), value: value.to_string(), line: 0 };
        match self.sections.iter_mut().rfind(|candidate| candidate.name == section) {
            Some(section) => section.entries.push(entry),
            None => {
                let name = section.to_owned();
                self.sections.push(Section { name, entries: vec![entry], ..Section::default() });
            }
        }
    }
}

impl fmt::Display for Ini {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for section in self.sections.iter().filter(|section| !section.entries.is_empty()) {
            writeln!(f, "\n[{}]", section.name)?;
            for entry in &section.entries {
                writeln!(f, "{}={}", entry.key, entry.value)?;
            }
        }
        Ok(())
    }
}
