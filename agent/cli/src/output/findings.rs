//! Prints the results of checks, each with its remedy.

use peerage_api::monitor::doctor::{Finding, Level};
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

use super::text::to_single_line;
use crate::{CliResult, Console};

/// A finding with the node that made it, which is `None` for the whole cluster or a stopped agent.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) node: Option<String>,
    #[serde(flatten)]
    pub(crate) finding: Finding,
}

pub(crate) fn print_rows(rows: &[Row], console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(&rows);
    }
    for Row { node, finding } in rows {
        let level = ["ok", "WARNING", "FAILED"][finding.level as usize];
        let place = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let text = to_single_line(&format!("{}{place}: {}", finding.check, finding.message));
        console.print_line(&format!("{level:<8} {}", text))?;
        if let Some(remedy) = &finding.remedy {
            console.print_line(&format!("{:<8} remedy: {}", "", to_single_line(remedy)))?;
        }
    }
    Ok(())
}

pub(crate) fn fail_on_failures(rows: &[Row]) -> CliResult {
    let failed = rows.iter().filter(|row| row.finding.level == Level::Failed).count();
    if failed == 0 {
        return Ok(());
    }
    let message = format!("{failed} of {} checks failed", rows.len());
    Err(ApiError::new(ErrorCode::Failed, message).into())
}
