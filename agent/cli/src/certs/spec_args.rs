//! The arguments that describe a certificate, for `cert add` and `cert plan`.

use std::str::FromStr;

use clap::Args;
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ErrorCode};
use serde_json::Value;

use crate::argument_error::ArgumentError;
use crate::completion::{cert_completer, issuer_completer, section_assignment_completer};
use crate::settings::{Assignment, read_assignments};
use crate::{CliError, Client, Console};

#[derive(Debug, Args)]
pub struct CertSpecArgs {
    /// The name of the certificate
    #[arg(add = cert_completer())]
    name: String,
    /// The certificate's DNS names and IP addresses, in which {node} stands for each node's name,
    /// and its fields, as listed by `peerage settings schema certs`
    #[arg(value_name = "DOMAIN|FIELD=VALUE", add = section_assignment_completer("certs"))]
    terms: Vec<Term>,
    /// The issuer: the internal CA, or the CA of an account [default: the only account]
    #[arg(long, value_name = "internal|ACCOUNT", add = issuer_completer())]
    ca: Option<String>,
}

#[derive(Debug, Clone)]
enum Term {
    Domain(String),
    Field(Assignment),
}

impl FromStr for Term {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        match text.contains('=') {
            true => text.parse().map(Self::Field),
            false => Ok(Self::Domain(text.to_owned())),
        }
    }
}

impl CertSpecArgs {
    /// Returns the name of the certificate and the fields to set.
    pub(super) async fn into_fields(
        self,
        client: &Client,
        console: &mut Console,
    ) -> Result<(String, Fields), CliError> {
        let mut domains = Vec::new();
        let mut assignments = Vec::new();
        for term in self.terms {
            match term {
                Term::Domain(domain) => domains.push(domain),
                Term::Field(assignment) => assignments.push(assignment),
            }
        }
        let mut implied: Vec<(&str, Value)> = match self.ca.as_deref() {
            None => Vec::new(),
            Some("internal") => vec![("type", "internal".into())],
            Some(account) => vec![("type", "acme".into()), ("account", account.into())],
        };
        if !domains.is_empty() {
            implied.push(("names", domains.into()));
        }
        let path = format!("certs/{}", self.name);
        let are_secret = false;
        let mut fields = read_assignments(&path, assignments, are_secret, client, console).await?;
        for (field, value) in implied {
            if fields.insert(field.to_owned(), value).is_some() {
                let message = format!("the field {field:?} is set twice");
                let hint = "DOMAIN already sets names, and --ca already sets type and account";
                return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
            }
        }
        Ok((self.name, fields))
    }
}
