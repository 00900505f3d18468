//! An API token, which cannot be printed by accident.

use std::fmt;

use hyper::header::HeaderValue;
use peerage_api::ApiError;
use serde::{Deserialize, Serialize};

use super::usage_error;

pub(crate) const TOKEN_PREFIX: &str = "peerage_";

/// Maximum length of a token, in bytes. Real ones are far shorter.
const BYTES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ApiToken(String);

impl ApiToken {
    /// Returns the value of the header `Authorization`.
    pub(crate) fn to_header(&self) -> HeaderValue {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.0)).expect("a token is visible ASCII");
        value.set_sensitive(true);
        value
    }
}

impl TryFrom<String> for ApiToken {
    type Error = ApiError;

    /// Checks the form, so that a password or another service's token is not sent.
    fn try_from(text: String) -> Result<Self, ApiError> {
        let text = text.trim();
        let is_valid = text.starts_with(TOKEN_PREFIX)
            && text.len() <= BYTES_MAX
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_valid {
            let message = format!("an API token is one word that starts with {TOKEN_PREFIX}");
            return Err(usage_error(message)
                .hint("create one in the web UI under API Tokens, or with `peerage token add`"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for ApiToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApiToken(..)")
    }
}
