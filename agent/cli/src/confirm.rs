//! The confirmation of permanent removals.

use clap::Args;
use peerage_api::{ApiError, ErrorCode};

use super::table::Table;
use super::text::to_single_line;
use super::{CliResult, Console};

#[derive(Debug, Clone, Copy, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(super) yes: bool,
}

impl Confirmation {
    /// Asks `question` on a terminal. A script cannot answer, so it goes ahead, and its stdin is
    /// left unread.
    pub(super) fn ask(self, question: &str, console: &mut Console) -> CliResult {
        if self.yes
            || !console.can_prompt()
            || console.confirm(&Table::default(), &to_single_line(question))?
        {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::Refused, "cancelled: nothing was changed").into())
    }
}
