//! Reads the passphrase of an encrypted backup, and explains why one cannot be decrypted.

use peerage_api::cluster_backups::check_passphrase_strength;
use peerage_api::{ApiError, ErrorCode};
use peerage_base::age::{self, DecryptError};

use crate::{CliError, Console};

const STDIN_HINT: &str = "--passphrase-stdin reads it from the first line of stdin";

/// Reads the passphrase for a new backup. On a terminal it is asked for twice, without echo,
/// and must be strong. A script gets a warning instead.
pub(crate) fn read_new(console: &mut Console) -> Result<String, CliError> {
    let passphrase = console.prompt_secret("Passphrase")?.unwrap_or_default();
    age::check_passphrase(&passphrase).map_err(|error| usage_error(error.to_string()))?;
    match check_passphrase_strength(&passphrase) {
        Err(weak) if console.can_prompt() => return Err(weak.into()),
        Err(weak) => console.warn(format!(
            "warning: {}; next time, {}",
            weak.message,
            weak.hint.unwrap_or_default()
        )),
        Ok(()) => {}
    }
    if console.can_prompt()
        && console.prompt_secret("Repeat the passphrase")?.as_ref() != Some(&passphrase)
    {
        let error = ApiError::new(ErrorCode::BadRequest, "the two passphrases differ");
        return Err(error.hint("try again").into());
    }
    Ok(passphrase)
}

/// Reads the passphrase of the backup called `name`, from stdin or else from a terminal.
pub(crate) fn read(
    name: &str,
    from_stdin: bool,
    console: &mut Console,
) -> Result<String, CliError> {
    if !from_stdin && !console.can_prompt() {
        return Err(usage_error(format!("{name} is encrypted, and no passphrase was given")).into());
    }
    let passphrase = console.prompt_secret(&format!("Passphrase of {name}"))?;
    let passphrase = passphrase.filter(|passphrase| !passphrase.is_empty());
    passphrase.ok_or_else(|| usage_error(age::PassphraseError::Empty.to_string()).into())
}

/// Converts the failure to decrypt the backup called `name`.
pub(crate) fn decrypt_error(name: &str, error: &DecryptError) -> ApiError {
    let (code, hint) = match error {
        DecryptError::WrongPassphrase => {
            (ErrorCode::Refused, "enter the passphrase that the backup was created with")
        }
        DecryptError::Unsupported | DecryptError::WorkFactor(_) => {
            (ErrorCode::Refused, "pipe it through `age --decrypt`, and give - as the file")
        }
        DecryptError::Damaged => (ErrorCode::Refused, "copy it again, or use another backup"),
        _ => (ErrorCode::Failed, "check that the file is readable"),
    };
    ApiError::new(code, format!("cannot decrypt {name}: {error}")).hint(hint)
}

fn usage_error(message: String) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message).hint(STDIN_HINT)
}
