//! The confirmation of permanent removals.

use clap::Args;
use peerage_api::{ApiError, ErrorCode};

use super::table::Table;
use super::text::to_single_line;
use crate::{CliResult, Console};

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl Confirmation {
    /// Has the user accept a risk to a guest's data. That cannot be undone, so a script needs --yes.
    pub(crate) fn require(self, risk: &str, console: &mut Console) -> CliResult {
        let question = to_single_line(&format!("{risk}. Go on?"));
        if self.yes || console.can_prompt() && console.confirm(&Table::default(), &question)? {
            return Ok(());
        }
        let hint = "nothing was changed; without a terminal, confirm with --yes";
        Err(ApiError::new(ErrorCode::Refused, risk).hint(hint).into())
    }

    /// Asks `question` on a terminal. A script cannot answer, so it goes ahead, and its stdin is
    /// left unread.
    pub(crate) fn ask(self, question: &str, console: &mut Console) -> CliResult {
        if self.yes
            || !console.can_prompt()
            || console.confirm(&Table::default(), &to_single_line(question))?
        {
            return Ok(());
        }
        Err(declined_error().into())
    }
}

/// Returns the error for a question to which the user has said no.
pub(crate) fn declined_error() -> ApiError {
    ApiError::new(ErrorCode::Refused, "cancelled: nothing was changed")
}
