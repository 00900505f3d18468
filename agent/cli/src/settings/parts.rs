//! Sends the documents of `settings apply` and `diff` to the agent: as one commit if they fit, and
//! otherwise in parts.

use std::num::NonZeroUsize;

use peerage_api::settings::apply::{APPLY_BYTES_MAX, Applied, ApplyDocuments};
use peerage_api::settings::{Document, apply_parts};
use peerage_api::{ApiError, ByteSize, ErrorCode, to_nfc};

use super::{Client, Console, lag};

/// Applies `documents` with the options of `request`. `part_len` is the number of documents per
/// commit, if the user chose one.
pub(super) async fn apply(
    documents: &[Document],
    request: &ApplyDocuments,
    part_len: Option<NonZeroUsize>,
    client: &Client,
    console: &mut Console,
) -> Result<Applied, ApiError> {
    if let Some(len) = part_len
        && !documents.is_empty()
    {
        let requests =
            documents.chunks(len.get()).map(|part| with_documents(request, part.to_vec()));
        return send_all(requests.collect(), client, console).await;
    }

    // Try one commit first: only the agent knows how many documents differ, and so whether they fit.
    let parts = apply_parts::split(documents);
    let whole = with_documents(request, documents.to_vec());
    let fits_one_request = check_size(&whole).is_ok();
    match send_all(vec![whole], client, console).await {
        Err(error) if error.code == ErrorCode::TooLarge && parts.len() > 1 => {}
        result => return result,
    }

    let part_count = parts.len();
    let mut requests = Vec::new();
    for part in parts {
        let part = with_documents(request, part.into_iter().cloned().collect());
        requests.push(ApplyDocuments { prune: None, prune_fields: request.prune.clone(), ..part });
    }

    // Pruning comes last. Its request names the documents to keep, without their fields.
    let mut named_twice = 0;
    if let Some(prune) = &request.prune {
        let prefix = to_nfc(prune.trim_end_matches('/'));
        let kept = documents.iter().filter(|document| to_nfc(&document.path).starts_with(&*prefix));
        let kept = Vec::from_iter(
            kept.map(|document| Document { path: document.path.clone(), ..Document::default() }),
        );
        named_twice = kept.len();
        requests.push(with_documents(request, kept));
    }

    if !request.dry_run {
        if fits_one_request {
            check_parts_fit(&requests, client).await?;
        }
        console.print_info(format_args!(
            "the documents are too large for one commit, and are written in {part_count} parts"
        ));
    }
    let applied = send_all(requests, client, console).await?;
    // The pruning request has counted the kept documents a second time, as unchanged.
    Ok(Applied { unchanged: applied.unchanged.saturating_sub(named_twice), ..applied })
}

fn with_documents(request: &ApplyDocuments, documents: Vec<Document>) -> ApplyDocuments {
    ApplyDocuments { documents, ..request.clone() }
}

/// Fails if a dry run finds a part too large. The agent gives that code also for one name or
/// document that is too long, which no split helps.
async fn check_parts_fit(parts: &[ApplyDocuments], client: &Client) -> Result<(), ApiError> {
    for part in parts {
        if let Err(error) = client.call(&ApplyDocuments { dry_run: true, ..part.clone() }).await
            && error.code == ErrorCode::TooLarge
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Sends one or more requests in order, and adds up their results.
async fn send_all(
    requests: Vec<ApplyDocuments>,
    client: &Client,
    console: &mut Console,
) -> Result<Applied, ApiError> {
    // Check the size of every part before writing any, so that an oversized part does not leave the
    // file half applied.
    requests.iter().try_for_each(check_size)?;
    let mut total: Option<Applied> = None;
    for request in requests {
        let done = lag::with_replication_progress(client.call(&request), client, console).await;
        total = Some(match total {
            Some(before) => {
                let done = done.map_err(|error| with_partial_result(&before, error))?;
                combine(before, done)
            }
            None => done?,
        });
    }
    Ok(total.expect("there is at least one request"))
}

fn check_size(request: &ApplyDocuments) -> Result<(), ApiError> {
    let size = serde_json::to_vec(request).map_or(0, |json| json.len());
    if size <= APPLY_BYTES_MAX {
        return Ok(());
    }
    let size = ByteSize::from(size);
    let limit = ByteSize::from(APPLY_BYTES_MAX);
    let message = format!("these documents are {size}, and {limit} can be written at once");
    Err(ApiError::new(ErrorCode::TooLarge, message).hint(match &request.documents[..] {
        [only] => format!("split {} into several documents", only.path),
        _ if request.prune.is_some() => "use a longer prefix with --prune".to_owned(),
        _ => "leave --parts out, or give it a smaller number".to_owned(),
    }))
}

/// Combines the results of two consecutive parts.
fn combine(mut before: Applied, after: Applied) -> Applied {
    // Only the last part prunes, so the removed paths still follow the changed ones.
    before.paths.extend(after.paths);
    before.changes.extend(after.changes);
    Applied {
        changed: before.changed + after.changed,
        unchanged: before.unchanged + after.unchanged,
        removed: before.removed + after.removed,
        // If the earlier write did not reach the nodes required by `--wait`, report that. Otherwise
        // report the outcome of the later write.
        wait: if before.wait.met { after.wait } else { before.wait },
        ..before
    }
}

/// Describes a result in one line.
pub(super) fn summarize_apply_result(applied: &Applied) -> String {
    let Applied { changed, unchanged, removed, dry_run, .. } = applied;
    let done = if *dry_run { "would be " } else { "" };
    if *changed + *removed == 0 {
        let subject = if *unchanged == 1 { "document is" } else { "documents are" };
        return format!("nothing to change: {unchanged} {} up to date", subject);
    }
    let noun = if *changed == 1 { "document" } else { "documents" };
    let mut summary = format!("{changed} {noun} {done}changed, {unchanged} unchanged");
    if *removed > 0 {
        summary += &format!(", {removed} {done}removed");
    }
    summary
}

/// Adds to the error a summary of the parts that are already written, since these are not rolled
/// back.
fn with_partial_result(before: &Applied, error: ApiError) -> ApiError {
    let message =
        format!("{} (in the parts before it: {})", error.message, summarize_apply_result(before));
    ApiError { message, ..error }
}
