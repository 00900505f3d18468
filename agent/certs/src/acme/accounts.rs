//! ACME account requests (RFC 8555, section 7.3).

use aws_lc_rs::hmac;
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};

use super::key::build_jws;
use super::{AccountKey, AcmeError, Client};
use crate::CertError;

/// External account binding (EAB) credentials, which tie a new ACME account to an existing account
/// at the CA.
pub struct ExternalAccountBinding {
    id: String,
    key: hmac::Key,
}

impl ExternalAccountBinding {
    /// Parses an EAB key in base64 or base64url.
    ///
    /// # Errors
    /// If the key is in neither encoding.
    pub fn new(id: &str, key: &str) -> Result<Self, CertError> {
        let key = key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = BASE64URL_NOPAD.decode(key.as_bytes());
        let key = key.map_err(|_| {
            CertError::InvalidKey(
                "the EAB key is not in base64: copy it as the CA shows it".to_owned(),
            )
        })?;
        Ok(Self { id: id.to_owned(), key: hmac::Key::new(hmac::HMAC_SHA256, &key) })
    }
}

impl Client {
    /// Registers the key and agrees to the terms of service. Returns the account URL, also if the
    /// account already existed.
    pub async fn register(
        &mut self,
        contact: &[String],
        binding: Option<ExternalAccountBinding>,
    ) -> Result<String, AcmeError> {
        let url = self.directory.new_account.clone();
        let mut payload = json!({"termsOfServiceAgreed": true, "contact": to_mailto_urls(contact)});
        if let Some(ExternalAccountBinding { id, key }) = binding {
            let header = json!({"alg": "HS256", "kid": id, "url": url});
            payload["externalAccountBinding"] =
                build_jws(&header, &self.key.public_jwk(), |text| hmac::sign(&key, text));
        }
        self.post_signed(&url, &payload).await?.location()
    }

    /// Looks up the URL of the account that currently has this key.
    pub async fn find_account(&mut self) -> Result<Option<String>, AcmeError> {
        let url = self.directory.new_account.clone();
        match self.post_signed(&url, &json!({"onlyReturnExisting": true})).await {
            Err(error) if error.is_problem("accountDoesNotExist") => Ok(None),
            reply => reply?.location().map(Some),
        }
    }

    /// Replaces the account's contact email addresses.
    pub async fn set_contact(&mut self, contact: &[String]) -> Result<(), AcmeError> {
        self.update_account(&json!({"contact": to_mailto_urls(contact)})).await
    }

    /// Deactivates the account permanently.
    pub async fn deactivate(&mut self) -> Result<(), AcmeError> {
        match self.update_account(&json!({"status": "deactivated"})).await {
            // The account is already deactivated: an earlier request succeeded, but its reply was
            // lost.
            Err(error)
                if error.is_problem("unauthorized")
                    && error.to_string().contains("deactivated") =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Rolls the account over to a new key.
    pub async fn change_key(&mut self, new: &AccountKey) -> Result<(), AcmeError> {
        let url = self.directory.key_change.clone().unwrap_or_default();
        let payload = json!({"account": self.account, "oldKey": self.key.public_jwk()});
        self.post_signed(&url, &new.sign_jws(json!({"url": url}), None, &payload)).await.map(drop)
    }

    async fn update_account(&mut self, payload: &Value) -> Result<(), AcmeError> {
        self.post_signed(&self.account.clone().unwrap_or_default(), payload).await.map(drop)
    }
}

fn to_mailto_urls(contact: &[String]) -> Vec<String> {
    contact.iter().map(|address| format!("mailto:{address}")).collect()
}
