//! The report of an import: what happened to each item, and why. It never holds a secret.

use peerage_api::{ApiError, ErrorCode, FiniteResponse, Operation};
use serde::Serialize;
use serde_json::json;

use crate::output::table::Table;
use crate::output::text::format_count;
use crate::{CliResult, Client, Console};

/// What an import did with an item, or would do in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    /// It is new in the cluster.
    Added,
    /// The cluster has it already.
    Unchanged,
    /// The cluster has something else under its name, which stays.
    Kept,
    /// It has no equivalent.
    Skipped,
    /// It could not be read or written. Another run may succeed.
    Failed,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Entry {
    outcome: Outcome,
    item: String,
    reason: Option<String>,
}

/// The outcomes of one import.
#[derive(Debug)]
pub(super) struct Report {
    dry_run: bool,
    entries: Vec<Entry>,
    /// What the user has to do afterwards.
    next_steps: Vec<&'static str>,
}

impl Report {
    pub(super) fn new(dry_run: bool) -> Self {
        Self { dry_run, entries: Vec::new(), next_steps: Vec::new() }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    pub(super) fn has_changes(&self) -> bool {
        self.count(Outcome::Added) > 0
    }

    /// Records an outcome, unless it is a repetition. `reason` may be empty.
    pub(super) fn record(&mut self, outcome: Outcome, item: &str, reason: &str) {
        let reason = (!reason.is_empty()).then(|| reason.to_owned());
        let entry = Entry { outcome, item: item.to_owned(), reason };
        if !self.entries.contains(&entry) {
            self.entries.push(entry);
        }
    }

    pub(super) fn skip(&mut self, item: &str, reason: &str) {
        self.record(Outcome::Skipped, item, reason);
    }

    /// Records that the agent rejected an item.
    ///
    /// # Errors
    /// `error` itself, if it is not about this item and so ends the import.
    pub(super) fn reject(&mut self, item: &str, error: ApiError) -> Result<(), ApiError> {
        let outcome = match error.code {
            ErrorCode::BadRequest | ErrorCode::TooLarge => Outcome::Skipped,
            ErrorCode::Forbidden | ErrorCode::Refused | ErrorCode::NotFound => Outcome::Failed,
            _ => return Err(error),
        };
        self.record(outcome, item, &error.message);
        Ok(())
    }

    /// Sends the request that writes an item, except in a dry run. Returns whether it succeeded.
    ///
    /// # Errors
    /// As for [`reject`](Self::reject), which records a failure.
    pub(super) async fn send<O: Operation<Answer: FiniteResponse>>(
        &mut self,
        item: &str,
        request: &O,
        client: &Client,
    ) -> Result<bool, ApiError> {
        if !self.dry_run
            && let Err(error) = client.call(request).await
        {
            self.reject(item, error)?;
            return Ok(false);
        }
        Ok(true)
    }

    pub(super) fn add_next_step(&mut self, step: &'static str) {
        if !self.next_steps.contains(&step) {
            self.next_steps.push(step);
        }
    }

    /// Returns an error if any item failed. Items without an equivalent are not failures.
    pub(super) fn check_failures(&self) -> Result<(), ApiError> {
        match self.count(Outcome::Failed) {
            0 => Ok(()),
            count => {
                let items = format_count(count as u64, "item");
                let message = format!("{items} could not be read or written");
                let hint = "fix the causes in the list and run the import again, as root";
                Err(ApiError::new(ErrorCode::Failed, message).hint(hint))
            }
        }
    }

    pub(super) fn print(&mut self, console: &mut Console) -> CliResult {
        self.entries.sort_by_key(|entry| entry.outcome);
        if console.wants_json() {
            return console.print_json(&json!({
                "dry_run": self.dry_run,
                "changed": self.count(Outcome::Added),
                "items": self.entries,
                "next_steps": self.next_steps,
            }));
        }
        let added = if self.dry_run { "to add" } else { "added" };
        let mut table = Table::new(&["OUTCOME", "ITEM", "REASON"]);
        for entry in &self.entries {
            let outcome = match entry.outcome {
                Outcome::Added => added,
                Outcome::Unchanged => continue,
                Outcome::Kept => "kept",
                Outcome::Skipped => "skipped",
                Outcome::Failed => "failed",
            };
            table.add_row([outcome, &entry.item, entry.reason.as_deref().unwrap_or("")]);
        }
        if self.count(Outcome::Unchanged) < self.entries.len() {
            console.print_table(&table)?;
        }
        let changes = match (self.count(Outcome::Added), self.dry_run) {
            (0, _) => "nothing changed".to_owned(),
            (count, true) => format!("dry run, nothing changed: {count} to add"),
            (count, false) => format!("{count} added"),
        };
        console.print_info(format_args!(
            "{changes}, {} already imported, {} kept, {} skipped",
            self.count(Outcome::Unchanged),
            self.count(Outcome::Kept),
            self.count(Outcome::Skipped)
        ));
        for step in &self.next_steps {
            console.print_info(step);
        }
        Ok(())
    }

    fn count(&self, outcome: Outcome) -> usize {
        self.entries.iter().filter(|entry| entry.outcome == outcome).count()
    }
}
