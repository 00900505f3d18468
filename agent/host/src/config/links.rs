//! Configured links: either the ordered list `advertise`, or `[[link]]` tables with priorities and
//! names.
//!
//! A file may use only one of the two forms. `advertise` from the environment or a flag overrides
//! both, because later layers win.

use figment::Figment;
use peerage_types::links::{Link, LinkError, Priority, validate_and_sort};
use serde::Deserialize;

use super::{ConfigError, source_name_of_key};

/// A `[[link]]` table before validation.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawLink {
    address: String,
    priority: Option<i64>,
    name: Option<String>,
}

impl RawLink {
    fn into_link(self) -> Result<Link, LinkError> {
        let priority = match self.priority {
            None => Priority::default(),
            Some(number) => u64::try_from(number)
                .map_err(|_| LinkError::Priority(number.to_string()))?
                .try_into()?,
        };
        Ok(Link { address: self.address.parse()?, priority, name: self.name })
    }

    /// Formats the link for display. Returns `None` if it is invalid.
    pub(super) fn into_display_string(self) -> Option<String> {
        self.into_link().ok().map(|link| link.to_string())
    }
}

/// Returns the configured links, most preferred first, and the name of the file, variable or flag
/// that sets them. Returns `None` if none are configured.
pub(super) fn parse_configured_links(
    figment: &Figment,
    advertise: &[String],
    tables: Vec<RawLink>,
) -> Result<Option<(Vec<Link>, String)>, ConfigError> {
    let of_list = source_name_of_key(figment, "advertise");
    let of_tables = source_name_of_key(figment, "link");
    let (key, source, links) = match (advertise.is_empty(), tables.is_empty()) {
        (true, true) => return Ok(None),
        (false, false) if of_list == of_tables => return Err(ConfigError::TwoLinkLists(of_list)),
        (true, false) => (
            "link",
            of_tables,
            tables.into_iter().map(RawLink::into_link).collect::<Result<Vec<_>, _>>(),
        ),
        // `[[link]]` tables can only come from the file. If `advertise` is set too, it comes from
        // the environment or a flag, which takes precedence.
        (false, _) => {
            let links = advertise.iter().enumerate().map(|(index, text)| {
                let priority = Priority::from_index(index);
                Ok(Link { address: text.parse()?, priority, name: None })
            });
            ("advertise", of_list, links.collect())
        }
    };
    match links.and_then(validate_and_sort) {
        Ok(links) => Ok(Some((links, source))),
        Err(error) => Err(ConfigError::Invalid {
            key: key.to_owned(),
            source_name: source,
            message: error.to_string(),
        }),
    }
}
