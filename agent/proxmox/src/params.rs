//! The parameters of a request, from its path, its query and its body, all as text.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use axum::http::StatusCode;
use peerage_guest::vm::import::pve_config::parse_flag;
use serde_json::{Map, Value};

use crate::error::{Error, Result};

/// A VM with all possible devices has fewer options.
const PARAMETERS_MAX: usize = 500;

#[derive(Debug, Clone, Default)]
pub(crate) struct Params(pub(crate) BTreeMap<String, String>);

impl Params {
    /// Adds a query or a form. The values of a repeated name form a list.
    pub(crate) fn add_form(&mut self, form: &[u8]) -> Result<()> {
        for (name, value) in form_urlencoded::parse(form) {
            self.add(name.into_owned(), &value)?;
        }
        Ok(())
    }

    pub(crate) fn add_json(&mut self, body: &[u8]) -> Result<()> {
        let object: Option<Map<String, Value>> = serde_json::from_slice(body).map_err(|error| {
            Error::new(StatusCode::BAD_REQUEST, format!("the body is no JSON object: {error}"))
        })?;
        for (name, value) in object.into_iter().flatten() {
            for item in value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice) {
                match item {
                    Value::Null => {}
                    Value::String(text) => self.add(name.clone(), text)?,
                    Value::Bool(flag) => self.add(name.clone(), &u8::from(*flag).to_string())?,
                    Value::Number(number) => self.add(name.clone(), &number.to_string())?,
                    _ => return Err(Error::at(&name, "it must be a text, a number or a boolean")),
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, name: String, value: &str) -> Result<()> {
        if self.0.len() >= PARAMETERS_MAX {
            return Err(Error::at(
                &name,
                format!("a request has at most {PARAMETERS_MAX} parameters"),
            ));
        }
        self.0
            .entry(name)
            .and_modify(|list| list.extend([",", value]))
            .or_insert_with(|| value.to_owned());
        Ok(())
    }

    /// Takes a parameter. An empty one counts as absent.
    pub(crate) fn text(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).filter(|text| !text.is_empty())
    }

    pub(crate) fn parse<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<Option<T>> {
        self.text(name).map(|text| parse(name, &text)).transpose()
    }

    pub(crate) fn require<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<T> {
        self.parse(name)?
            .ok_or_else(|| Error::at(name, "property is missing and it is not optional"))
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<bool> {
        self.text(name).map_or(Ok(false), |text| flag(name, &text))
    }

    pub(crate) fn list(&mut self, name: &str) -> Vec<String> {
        split_list(&self.text(name).unwrap_or_default()).map(str::to_owned).collect()
    }

    /// Refuses a parameter unless it is absent or has one of these values.
    pub(crate) fn allow_only(&mut self, name: &str, values: &[&str]) -> Result<()> {
        match self.text(name) {
            Some(value) if !values.contains(&value.as_str()) => {
                Err(Error::at(name, format!("peerage supports only {}", values.join(", "))))
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T> {
    text.parse().map_err(|error| Error::at(name, error))
}

pub(crate) fn flag(name: &str, text: &str) -> Result<bool> {
    parse_flag(text).ok_or_else(|| Error::at(name, "it must be 0 or 1"))
}

/// Splits a list at any of the separators that Proxmox VE takes.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';', ' ', '\n', '\0']).filter(|item| !item.is_empty())
}
