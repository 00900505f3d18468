//! Reads Join Information from an argument, stdin, a file or a prompt.

use std::path::Path;

use peerage_api::cluster::invites::{Progress, progress, without_command};
use peerage_api::{ApiError, ErrorCode, text};

use crate::client::source::read_text_file;
use crate::{CliError, Console};

/// Maximum size of a Join Information file, in bytes.
const TOKEN_FILE_BYTES_MAX: u64 = 64 * 1024;

/// Reads Join Information from an argument, stdin (`-`), a file or a prompt. White space is
/// removed, because a terminal might have wrapped the string.
///
/// # Errors
/// If no Join Information was given and there is no terminal to prompt on.
pub(super) fn read_token(
    argument: Option<&str>,
    file: Option<&Path>,
    console: &mut Console,
) -> Result<String, CliError> {
    let text = match (argument, file) {
        (_, Some(file)) => read_text_file(file, TOKEN_FILE_BYTES_MAX, console)?,
        (Some("-"), None) => read_token_lines(console)?,
        (Some(token), None) => token.to_owned(),
        (None, None) if console.can_prompt() => {
            console.print_info("Paste the Join Information that `peerage invite` printed:");
            read_token_lines(console)?
        }
        (None, None) => {
            let message = "no Join Information was given, and there is no terminal to ask for it";
            let hint = "pass `-` to read it from stdin; `--help` lists the other ways";
            return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
        }
    };
    let token = text::join_wrapped_token(without_command(&text));
    if token.is_empty() {
        let message = "there is no Join Information";
        let hint = "run `peerage invite` on a member, and paste its output";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    Ok(token)
}

/// Reads lines from stdin until the Join Information is complete. Later lines are left unread,
/// because they can hold a confirmation or a password.
fn read_token_lines(console: &mut Console) -> Result<String, CliError> {
    let mut text = String::new();
    while let Some(line) = console.read_line()? {
        if text::is_blank_or_comment(&line) {
            // An empty line after an incomplete paste cancels the prompt.
            if console.can_prompt() && !text.is_empty() {
                break;
            }
            continue;
        }
        text.push_str(&line);
        if progress(&text) != Progress::More {
            break;
        }
        if console.can_prompt() {
            console.print_info("it is incomplete: paste the rest, or press Enter to cancel");
        }
    }
    Ok(text)
}
