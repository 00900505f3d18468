//! The strings of SMBIOS, by which a guest identifies its machine (DMTF DSP0134, types 0 to 3).
//!
//! They are written as `serial=A1,product=Web`. As in QEMU, a comma within a text is doubled.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::error::ValueError;
use super::text::{NONE, join_list, json_from_text, shorten};

const TEXT_BYTES_MAX: usize = 255;

/// One of the strings.
#[derive(Debug)]
pub struct SmbiosString {
    /// Its name for users. Those of the system are as in Proxmox VE.
    pub key: &'static str,
    /// The element of libvirt's `<sysinfo>` that has it.
    pub block: &'static str,
    /// Its name within that element.
    pub entry: &'static str,
}

const fn string(key: &'static str, block: &'static str, entry: &'static str) -> SmbiosString {
    SmbiosString { key, block, entry }
}

/// All strings, grouped by their blocks. The system's UUID is always the VM's.
pub static SMBIOS_STRINGS: &[SmbiosString] = &[
    string("bios-vendor", "bios", "vendor"),
    string("bios-version", "bios", "version"),
    string("bios-date", "bios", "date"),
    string("bios-release", "bios", "release"),
    string("manufacturer", "system", "manufacturer"),
    string("product", "system", "product"),
    string("version", "system", "version"),
    string("serial", "system", "serial"),
    string("sku", "system", "sku"),
    string("family", "system", "family"),
    string("board-manufacturer", "baseBoard", "manufacturer"),
    string("board-product", "baseBoard", "product"),
    string("board-version", "baseBoard", "version"),
    string("board-serial", "baseBoard", "serial"),
    string("board-asset", "baseBoard", "asset"),
    string("board-location", "baseBoard", "location"),
    string("chassis-manufacturer", "chassis", "manufacturer"),
    string("chassis-version", "chassis", "version"),
    string("chassis-serial", "chassis", "serial"),
    string("chassis-asset", "chassis", "asset"),
    string("chassis-sku", "chassis", "sku"),
];

/// The strings that differ from QEMU's, by their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Smbios(BTreeMap<&'static str, String>);

impl Smbios {
    /// Returns the text of a string, if it is set.
    pub fn get(&self, string: &SmbiosString) -> Option<&str> {
        self.0.get(string.key).map(String::as_str)
    }

    /// Returns whether no string is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a string points cloud-init to another source of settings.
    pub fn selects_datasource(&self) -> bool {
        self.0.values().any(|text| text.contains("ds="))
    }

    /// Sets a string.
    ///
    /// # Errors
    /// The text is empty or too long, has a control character, or lacks the form of its string.
    pub fn set(&mut self, string: &SmbiosString, text: &str) -> Result<(), ValueError> {
        let is_valid = (1..=TEXT_BYTES_MAX).contains(&text.len())
            && !text.contains(|letter: char| letter.is_control() || letter >= '\u{fffe}');
        if !is_valid {
            return Err(ValueError::Smbios(shorten(text)));
        }
        if !has_required_form(string.key, text) {
            return Err(ValueError::BiosFormat);
        }
        self.0.insert(string.key, text.to_owned());
        Ok(())
    }
}

/// Checks the two strings that libvirt and QEMU parse.
fn has_required_form(key: &str, text: &str) -> bool {
    match key {
        "bios-date" => {
            matches!(
                split_numbers(text, '/').as_deref(),
                Some([1..=12, 1..=31, 0..=99 | 1900..=9999])
            )
        }
        "bios-release" => matches!(split_numbers(text, '.').as_deref(), Some([0..=255, 0..=255])),
        _ => true,
    }
}

fn split_numbers(text: &str, separator: char) -> Option<Vec<u16>> {
    text.split(separator).map(|part: &str| part.parse().ok()).collect()
}

/// Splits at each single comma, and turns each doubled one into a comma.
fn split_entries(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    let mut entry = String::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let is_separator = letter == ',' && letters.next_if_eq(&',').is_none();
        if is_separator {
            entries.push(std::mem::take(&mut entry));
        } else {
            entry.push(letter);
        }
    }
    entries.push(entry);
    entries
}

fn find_string(key: &str) -> Result<&'static SmbiosString, ValueError> {
    if let Some(string) = SMBIOS_STRINGS.iter().find(|string| string.key == key) {
        return Ok(string);
    }
    let keys: Vec<&str> = SMBIOS_STRINGS.iter().map(|string| string.key).collect();
    Err(ValueError::ListedChoice(shorten(key), keys.join(", ")))
}

impl FromStr for Smbios {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut smbios = Self::default();
        if text == NONE {
            return Ok(smbios);
        }
        for entry in split_entries(text) {
            let Some((key, value)) = entry.split_once('=') else {
                return Err(ValueError::Smbios(shorten(&entry)));
            };
            let string = find_string(key.trim())?;
            if smbios.get(string).is_some() {
                return Err(ValueError::Repeated(string.key.to_owned()));
            }
            smbios.set(string, value)?;
        }
        Ok(smbios)
    }
}

impl fmt::Display for Smbios {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.0.iter().map(|(key, text)| format!("{key}={}", text.replace(',', ",,")));
        f.pad(&join_list(entries))
    }
}

json_from_text!(Smbios);
