//! The CPU flags that are added to a model or removed from it, such as `+pcid,-aes`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::error::ValueError;
use super::text::{join_list, json_from_text, shorten, split_list};

/// libvirt lists more than a hundred flags for the host's model, most of them details of VMX.
const FLAGS_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 64;

/// CPU flags by their names in libvirt, each with whether it is turned on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CpuFlags(BTreeMap<String, bool>);

impl CpuFlags {
    /// Returns each flag's name, and whether it is turned on.
    pub fn iter(&self) -> impl Iterator<Item = (&str, bool)> {
        self.0.iter().map(|(name, is_on)| (name.as_str(), *is_on))
    }

    /// Returns whether a flag is turned on or off, or `None` if the model decides.
    pub fn get(&self, name: &str) -> Option<bool> {
        self.0.get(name).copied()
    }

    /// Returns whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Turns a flag on or off.
    ///
    /// # Errors
    /// The name has special characters, or the list is full.
    pub fn set(&mut self, name: &str, is_on: bool) -> Result<(), ValueError> {
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        if !is_valid {
            return Err(ValueError::CpuFlag(shorten(name)));
        }
        if self.0.len() >= FLAGS_MAX {
            return Err(ValueError::Repeated(name.to_owned()));
        }
        self.0.insert(name.to_owned(), is_on);
        Ok(())
    }

    /// Keeps the flags for which `keep` returns true. It gets a name, and whether that is on.
    pub fn retain(&mut self, keep: impl Fn(&str, bool) -> bool) {
        self.0.retain(|name, is_on| keep(name, *is_on));
    }
}

impl FromStr for CpuFlags {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut flags = Self::default();
        for entry in split_list(text) {
            let Some(name) = entry.strip_prefix(['+', '-']) else {
                return Err(ValueError::CpuFlag(shorten(entry)));
            };
            if flags.get(name).is_some() {
                return Err(ValueError::Repeated(shorten(name)));
            }
            flags.set(name, entry.starts_with('+'))?;
        }
        Ok(flags)
    }
}

impl fmt::Display for CpuFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = self
            .iter()
            .map(|(name, is_on)| if is_on { format!("+{name}") } else { format!("-{name}") });
        f.pad(&join_list(flags))
    }
}

json_from_text!(CpuFlags);
