//! The checks of a realm that need no parser for URLs or filters.

use peerage_settings::field_problem::FieldProblem;

use super::options::{RealmOptions, RealmType, parse_duration};

const NAME_BYTES_MAX: usize = 32;
const OPTION_BYTES_MAX: usize = 2048;

/// Proxmox VE's own realms, whose imported users are local ones, and the label of local users.
const RESERVED_NAMES: [&str; 3] = ["local", "pam", "pve"];

/// Validates the name of a realm, and converts it to lowercase.
///
/// # Errors
/// It is malformed or reserved.
pub fn realm_name(text: &str) -> Result<String, FieldProblem> {
    let name = text.trim().to_ascii_lowercase();
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !is_valid {
        return Err(FieldProblem::at(
            "realm",
            format!(
                "the name of a realm has up to {NAME_BYTES_MAX} letters and digits, with '.', '_' or \
             '-' between them, and begins with a letter"
            ),
        ));
    }
    if RESERVED_NAMES.contains(&name.as_str()) {
        return Err(FieldProblem::at(
            "realm",
            format!("the name {name} is reserved for local users: choose another"),
        ));
    }
    Ok(name)
}

impl RealmOptions {
    /// Checks the options of a realm of this type.
    ///
    /// # Errors
    /// The first problem. Its message begins with the option.
    pub fn validate(&self, kind: RealmType) -> Result<(), FieldProblem> {
        let map = self.to_map();
        let known = kind.defaults();
        let type_name = kind.as_str();
        for (name, value) in &map {
            let Some(text) = value.as_str() else { continue };
            let is_attribute_name = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
            let problem = if !known.iter().any(|(option, _)| *option == name.as_str()) {
                format!("{name} has no effect in a realm of the type {type_name}: leave it out")
            } else if text.len() > OPTION_BYTES_MAX || text.contains(char::is_control) {
                format!("{name} must be one line of at most {OPTION_BYTES_MAX} bytes")
            } else if name.ends_with("_attribute") && !is_attribute_name {
                format!("{name} must be the name of one attribute, such as uid")
            } else if ["base_dn", "group_dn"].contains(&name.as_str()) && !text.contains('=') {
                format!("{name} must be a distinguished name, such as dc=example,dc=org")
            } else {
                continue;
            };
            return Err(FieldProblem::at(name, problem));
        }

        if let Some(name) = kind.required().iter().find(|name| !map.contains_key(**name)) {
            return Err(FieldProblem::at(
                name,
                format!("{name} is required in a realm of the type {type_name}"),
            ));
        }
        self.validate_durations()
    }

    fn validate_durations(&self) -> Result<(), FieldProblem> {
        for (name, text, least, most) in [
            ("session_lifetime", &self.session_lifetime, "1s", "24h"),
            ("token_lifetime", &self.token_lifetime, "0s", "365d"),
            ("sync_interval", &self.sync_interval, "1s", "24h"),
        ] {
            let min = humantime::parse_duration(least).ok();
            let max = humantime::parse_duration(most).ok();
            // A malformed duration is `None`, which sorts below the minimum.
            if text.is_some() && !(min..=max).contains(&parse_duration(text.as_ref())) {
                return Err(FieldProblem::at(
                    name,
                    format!("{name} must be a duration with a unit, from {least} to {most}"),
                ));
            }
        }
        Ok(())
    }
}
