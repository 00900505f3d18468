//! The `settings export`, `apply` and `diff` commands, which export documents to files and apply them.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use peerage_api::settings::apply::{ApplyDocuments, PlannedChange};
use peerage_api::settings::formats::DocumentFileFormat;
use peerage_api::settings::{Document, ListDocuments};
use peerage_api::{ApiError, ErrorCode, to_nfc};

use super::input::read_documents;
use super::parts::{self, summarize_apply_result};
use super::{CliResult, Client, Console, WaitArgs, check_replication_reached, effect, impact};
use crate::output::text::{format_value, to_single_line};

/// Print all documents in a form that `apply` reads back.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The output format
    #[arg(long, value_enum, default_value = "json", ignore_case = true)]
    format: ExportFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    Json,
    Toml,
    #[value(alias = "yml")]
    Yaml,
}

pub(super) async fn export_documents(
    args: ExportArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if console.wants_json() && args.format != ExportFormat::Json {
        let error = ApiError::new(ErrorCode::BadRequest, "--json conflicts with --format");
        return Err(error.hint("leave one of them out").into());
    }
    let request = ListDocuments::default();
    let documents = console.with_progress("querying the agent", client.call(&request)).await?;
    let format = match args.format {
        // Always print indented JSON, even without `--json`, so that two exports can be diffed.
        ExportFormat::Json => return console.print_json_pretty(&documents),
        ExportFormat::Toml => DocumentFileFormat::Toml,
        ExportFormat::Yaml => DocumentFileFormat::Yaml,
    };
    console.print_bytes(format.write(&documents)?.as_bytes())
}

/// Write the documents of a file atomically.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// A file, - for stdin, or a directory tree of files: TOML, YAML or JSON that maps document paths to
    /// fields, or the output of `export`. Anything not listed stays unchanged
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Only show what would be done
    #[arg(long)]
    dry_run: bool,
    /// Remove the documents at or below this path, and their fields other than secrets, that are not in
    /// the file: `web` matches web and web/a, but not webmail
    #[arg(long, value_name = "PREFIX")]
    prune: Option<String>,
    /// Write N documents at a time. Each part is atomic. In the file, put a document after any
    /// documents that it refers to [default: one part, or as many as a large file needs]
    #[arg(long, value_name = "N", conflicts_with = "prune")]
    parts: Option<NonZeroUsize>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Writes the fields that differ from the file, as one commit if they fit.
pub(super) async fn apply_documents(
    args: ApplyArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ApplyArgs { file, dry_run, prune, parts, wait: WaitArgs { wait, timeout } } = args;
    let documents = read_documents(&file, console)?;
    check_no_duplicates(&documents)?;
    let options = ApplyDocuments {
        documents: Vec::new(),
        prune,
        prune_fields: None,
        dry_run,
        wait,
        timeout: Some(timeout),
    };
    let applied = parts::apply(&documents, &options, parts, client, console).await?;
    if !dry_run {
        super::approve::warn_of_all_pending_approvals(client, console).await;
    }
    // The changed paths come before the removed ones.
    let (changed, removed) = applied.paths.split_at(applied.changed.min(applied.paths.len()));
    if console.wants_json() {
        console.print_json(&applied)?;
    } else {
        let verbs =
            if dry_run { ["would change", "would be removed"] } else { ["changed", "removed"] };
        for (paths, verb) in [changed, removed].into_iter().zip(verbs) {
            for path in paths {
                console.print_info(format!("{path}: {verb}"));
            }
        }
        console.print_info(summarize_apply_result(&applied));
    }
    let changed_paths = BTreeSet::from_iter(changed);
    let marks = effect::StoredOnly::fetch("", client).await;
    for document in documents.iter().filter(|document| changed_paths.contains(&document.path)) {
        marks.warn(&document.path, &document.fields, client, console).await;
    }
    if dry_run {
        impact::warn_of_plan(&applied.changes, client, console).await;
        return Ok(());
    }
    effect::warn_if_not_in_effect(changed, client, console).await;
    check_replication_reached("what was applied", &applied.wait)
}

/// Rejects a file that lists a document twice. In separate parts, the later entry would otherwise
/// silently overwrite the earlier one.
fn check_no_duplicates(documents: &[Document]) -> Result<(), ApiError> {
    let mut paths = BTreeSet::new();
    match documents.iter().find(|document| !paths.insert(to_nfc(&document.path))) {
        None => Ok(()),
        Some(twice) => {
            let message = format!("{} is named twice", twice.path);
            Err(ApiError::new(ErrorCode::BadRequest, message)
                .hint("list each document only once, with all its fields"))
        }
    }
}

/// Show what `apply` would change.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The file or directory to compare with, in a format that `settings apply` accepts
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Also show the documents and fields at or below this path that `settings apply --prune` would remove
    #[arg(long, value_name = "PREFIX")]
    prune: Option<String>,
}

pub(super) async fn print_diff(
    args: DiffArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let documents = read_documents(&args.file, console)?;
    check_no_duplicates(&documents)?;
    let options = ApplyDocuments { prune: args.prune, dry_run: true, ..ApplyDocuments::default() };
    let applied = parts::apply(&documents, &options, None, client, console).await?;
    impact::warn_of_plan(&applied.changes, client, console).await;
    if console.wants_json() {
        return console.print_json(&applied.changes);
    }
    for PlannedChange { path, set, unset, removed, was } in &applied.changes {
        console.print_line(&to_single_line(path))?;
        let mut fields: BTreeSet<_> = set.keys().chain(unset).collect();
        if *removed {
            fields.extend(was.keys());
        }
        for field in fields {
            for (sign, values) in [('-', was), ('+', set)] {
                let Some(value) = values.get(field) else { continue };
                let line = format!("  {sign} {}={}", to_single_line(field), format_value(value));
                console.print_line(&line)?;
            }
        }
    }
    console.print_info(summarize_apply_result(&applied));
    Ok(())
}
