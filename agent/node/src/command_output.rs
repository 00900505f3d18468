//! Keeps the cluster's secrets out of the output of commands.
//!
//! A command can quote any file that a template has written, whoever asked for the run.

use peerage_crdt::Replica;
use peerage_helper_proto::CommandError;
use peerage_types::redact::SecretMask;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use crate::membership::Membership;

/// Masks the secrets of all documents in the output that an error of the helper quotes. The rest
/// has names that a user has chosen, and masking those would confirm a guessed secret.
pub async fn mask_secrets<T>(
    membership: &Membership,
    result: Result<T, CommandError>,
) -> Result<T, CommandError> {
    let mut error = match result {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    if !error.output.is_empty() {
        error.output = match membership.replica.read(decrypt_all).await {
            Ok(secrets) => SecretMask::new(secrets.iter()).apply(&error.output).to_string(),
            Err(_) => String::new(),
        };
    }
    Err(error)
}

fn decrypt_all(replica: &Replica) -> Vec<String> {
    let mut values = Vec::new();
    let mut secrets = Vec::new();
    for (path, document) in replica.documents("") {
        let sealed = document.fields().filter(|(_, value, _)| is_sealed(value));
        values.extend(sealed.filter_map(|(field, value, _)| replica.open(path, field, value).ok()));
    }
    while let Some(value) = values.pop() {
        match value {
            Value::String(text) => secrets.push(text),
            Value::Number(number) => secrets.push(number.to_string()),
            Value::Array(items) => values.extend(items),
            Value::Object(fields) => values.extend(fields.into_values()),
            Value::Bool(_) | Value::Null => {}
        }
    }
    secrets
}
