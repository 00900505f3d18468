//! The `settings export`, `apply` and `diff` commands, which export documents to files and apply them.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use peerage_api::apply::{APPLY_BYTES_MAX, Applied, ApplyDocuments, PlannedChange};
use peerage_api::formats::DocumentFileFormat;
use peerage_api::settings::{Document, ListDocuments};
use peerage_api::{ApiError, ErrorCode, to_nfc};

use super::super::text::{format_value, to_single_line};
use super::input::{read_documents, too_large_error};
use super::{CliResult, Client, Console, WaitArgs, check_replication_reached, effect, lag};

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
    let all = ListDocuments::default();
    let documents = console.with_progress("querying the agent", client.call(&all)).await?;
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
    /// Remove documents at or below this path that are not in the file: `web` matches web and
    /// web/a, but not webmail
    #[arg(long, value_name = "PREFIX")]
    prune: Option<String>,
    /// Write N documents at a time, for a file that is too large for one write. Each part is
    /// atomic. In the file, put a document after any documents that it refers to
    #[arg(long, value_name = "N", conflicts_with = "prune")]
    parts: Option<NonZeroUsize>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Writes the fields that differ from the file, as one commit.
pub(super) async fn apply_documents(
    args: ApplyArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ApplyArgs { file, dry_run, prune, parts, wait: WaitArgs { wait, timeout } } = args;
    let documents = read_documents(&file, parts.is_some(), console)?;
    let chunks: Vec<&[Document]> = match parts {
        Some(n) if !documents.is_empty() => documents.chunks(n.get()).collect(),
        _ => vec![&documents],
    };
    check_no_duplicates(&documents)?;
    let request = |part: &[Document]| ApplyDocuments {
        documents: part.to_vec(),
        prune: prune.clone(),
        dry_run,
        wait,
        timeout: Some(timeout),
    };
    // Check the size of every part before writing any, so that an oversized part does not leave the
    // file half applied.
    for part in &chunks {
        let size = serde_json::to_vec(&request(part)).map_or(0, |json| json.len());
        if size > APPLY_BYTES_MAX {
            return Err(too_large_error(size).into());
        }
    }
    let mut all: Option<Applied> = None;
    for part in chunks {
        let request = request(part);
        let done = lag::with_replication_progress(client.call(&request), client, console).await;
        let done = done.map_err(|error| match &all {
            Some(before) => with_partial_result(before, error),
            None => error,
        })?;
        all = Some(match all {
            Some(before) => combine_apply_results(before, done),
            None => done,
        });
    }
    let Some(applied) = all else { return Ok(()) };
    if !dry_run {
        super::approve::warn_of_all_pending_approvals(client, console).await;
    }
    if console.wants_json() {
        console.print_json(&applied)?;
    } else {
        let (changed, removed) = applied.paths.split_at(applied.changed.min(applied.paths.len()));
        let verbs = match dry_run {
            true => ["would change", "would be removed"],
            false => ["changed", "removed"],
        };
        for (paths, verb) in [changed, removed].into_iter().zip(verbs) {
            paths.iter().for_each(|path| console.print_info(format!("{path}: {verb}")));
        }
        console.print_info(summarize_apply_result(&applied));
    }
    if dry_run {
        return Ok(());
    }
    let changed = &applied.paths[..applied.changed.min(applied.paths.len())];
    let changed_paths = BTreeSet::from_iter(changed);
    let marks = effect::StoredOnly::fetch("", client).await;
    for document in documents.iter().filter(|document| changed_paths.contains(&document.path)) {
        marks.warn(&document.path, &document.fields, client, console).await;
    }
    effect::warn_if_not_in_effect(changed, client, console).await;
    check_replication_reached("what was applied", &applied.wait)
}

/// Rejects a file that lists a document twice. With `--parts`, the later entry would otherwise
/// silently overwrite the earlier one.
fn check_no_duplicates(documents: &[Document]) -> Result<(), ApiError> {
    let mut named = BTreeSet::new();
    match documents.iter().find(|document| !named.insert(to_nfc(&document.path))) {
        None => Ok(()),
        Some(twice) => {
            let message = format!("{} is named twice", twice.path);
            Err(ApiError::new(ErrorCode::BadRequest, message)
                .hint("put all fields of a document together"))
        }
    }
}

/// Combines the results of two consecutive writes of `apply --parts`.
fn combine_apply_results(before: Applied, after: Applied) -> Applied {
    Applied {
        changed: before.changed + after.changed,
        unchanged: before.unchanged + after.unchanged,
        removed: before.removed + after.removed,
        // `--parts` excludes `--prune`, so all these paths are changes, not removals.
        paths: [before.paths, after.paths].concat(),
        changes: [before.changes, after.changes].concat(),
        // If the earlier write did not reach the nodes required by `--wait`, report that. Otherwise
        // report the outcome of the later write.
        wait: if before.wait.met { after.wait } else { before.wait },
        ..after
    }
}

fn summarize_apply_result(applied: &Applied) -> String {
    let Applied { changed, unchanged, removed, dry_run, .. } = applied;
    let done = if *dry_run { "would be " } else { "" };
    let of = |count: &usize| if *count == 1 { "document" } else { "documents" };
    if *changed + *removed == 0 {
        return format!(
            "nothing to change: {unchanged} {} up to date",
            match unchanged {
                1 => "document is",
                _ => "documents are",
            }
        );
    }
    let mut summary = format!("{changed} {} {done}changed, {unchanged} unchanged", of(changed));
    if *removed > 0 {
        summary += &format!(", {removed} {done}removed");
    }
    summary
}

/// Adds to the error a summary of the parts that `apply --parts` has already written, since these
/// are not rolled back.
fn with_partial_result(before: &Applied, error: ApiError) -> ApiError {
    let message =
        format!("{} (in the parts before it: {})", error.message, summarize_apply_result(before));
    ApiError { message, ..error }
}

/// Show what `apply` would change.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The file or directory to compare with, in a format that `settings apply` accepts
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Also show the documents at or below this path that `settings apply --prune` would remove
    #[arg(long, value_name = "PREFIX")]
    prune: Option<String>,
}

pub(super) async fn print_diff(
    args: DiffArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let documents = read_documents(&args.file, false, console)?;
    check_no_duplicates(&documents)?;
    let request =
        ApplyDocuments { documents, prune: args.prune, dry_run: true, ..ApplyDocuments::default() };
    let applied = console.with_progress("comparing", client.call(&request)).await?;
    if console.wants_json() {
        return console.print_json(&applied.changes);
    }
    for PlannedChange { path, set, unset, removed, was } in &applied.changes {
        console.print_line(&to_single_line(path))?;
        let fields = set.keys().chain(unset).chain(was.keys().filter(|_| *removed));
        for field in fields.collect::<BTreeSet<_>>() {
            for (sign, values) in [('-', was), ('+', set)] {
                if let Some(shown) = values.get(field) {
                    console.print_line(&format!(
                        "  {sign} {}={}",
                        to_single_line(field),
                        format_value(shown)
                    ))?;
                }
            }
        }
    }
    console.print_info(summarize_apply_result(&applied));
    Ok(())
}
