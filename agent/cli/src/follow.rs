//! Follows a server-sent event stream from the agent. Reconnects if the agent becomes unavailable,
//! and reports gaps (missed items).

use std::time::Duration;

use clap::{Args, ValueEnum};
use peerage_api::monitor::events::{Gap, StreamEntry};
use peerage_api::{ApiError, ErrorCode, Operation, Restricted, Streamed};
use tokio::time::Instant;

use super::{CliError, CliResult, Client, Console};
use crate::client::sse::Subscription;

/// Retry interval while the agent is unreachable.
const RETRY_EVERY: Duration = Duration::from_millis(500);

/// Total time to keep retrying an unreachable agent.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// The option that selects what to do when items of a stream were missed.
#[derive(Debug, Args)]
pub(super) struct GapArgs {
    /// What to do if items were missed because this command read too slowly or the agent restarted:
    /// exit with code 1, or report it and continue [default: stop; on a terminal: continue]
    #[arg(long, value_name = "stop|continue", hide_possible_values = true)]
    on_gap: Option<OnGap>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnGap {
    Stop,
    Continue,
}

impl GapArgs {
    /// Reports that stream items were missed. Returns an error unless `--on-gap` or its default
    /// says to continue. With `--json`, the gap is printed as a stream item.
    fn report_gap(&self, gap: Gap, console: &mut Console) -> CliResult {
        let by_default = if console.stdout_is_terminal() { OnGap::Continue } else { OnGap::Stop };
        let stops = self.on_gap.unwrap_or(by_default) == OnGap::Stop;
        let message = gap.message.clone();
        if console.wants_json() {
            console.print_json_line(&StreamEntry::<()>::Gap(gap))?;
        } else if !stops {
            console.print_info(&message);
        }
        if !stops {
            return Ok(());
        }
        let hint = "read the current state, then follow again; --on-gap continue ignores gaps";
        Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into())
    }
}

/// Prints the items of a stream until it ends. The caller can retry if the returned error is
/// transient.
pub(super) async fn print_stream_items<T: Restricted>(
    items: &mut Subscription<T>,
    print: &impl Fn(&T, &mut Console) -> Result<(), CliError>,
    gaps: &GapArgs,
    console: &mut Console,
) -> CliResult {
    while let Some(entry) = items.next().await? {
        match entry {
            StreamEntry::Item(item) => print(&item, console)?,
            StreamEntry::Gap(gap) => gaps.report_gap(gap, console)?,
        }
    }
    Ok(())
}

/// Follows a stream for as long as the agent is available. If the stream breaks, resumes after the
/// last received position.
pub(super) async fn follow_stream<T: Restricted, O: Operation<Answer = Streamed<T>>>(
    request_from_position: impl Fn(Option<String>) -> O,
    print: impl Fn(&T, &mut Console) -> Result<(), CliError>,
    gaps: &GapArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut position = None;
    let mut items = client.follow(&request_from_position(None)).await?;
    loop {
        match print_stream_items(&mut items, &print, gaps, console).await {
            Err(CliError::Failed(error)) if !is_transient(&error) => return Err(error.into()),
            Err(CliError::PipeClosed) => return Err(CliError::PipeClosed),
            Ok(()) | Err(CliError::Failed(_)) => {}
        }
        position = items.last_event_id().map(str::to_owned).or(position);
        let request = request_from_position(position.clone());
        items = retry_while_unavailable(async || client.follow(&request).await, console).await?;
    }
}

/// Sends a request, and repeats it while the agent is unavailable.
pub(super) async fn send_or_retry<T>(
    send_request: impl AsyncFn() -> Result<T, ApiError>,
    console: &mut Console,
) -> Result<T, ApiError> {
    match send_request().await {
        Err(error) if is_transient(&error) => retry_while_unavailable(send_request, console).await,
        answer => answer,
    }
}

/// Retries a request that failed because the agent is unavailable, for up to a minute.
pub(super) async fn retry_while_unavailable<T>(
    send_request: impl AsyncFn() -> Result<T, ApiError>,
    console: &mut Console,
) -> Result<T, ApiError> {
    let deadline = Instant::now() + RETRY_FOR;
    let attempts = async {
        loop {
            tokio::time::sleep(RETRY_EVERY).await;
            match send_request().await {
                Err(error) if is_transient(&error) && Instant::now() < deadline => {}
                answer => return answer,
            }
        }
    };
    console.with_progress("waiting for the agent", attempts).await
}

/// Returns whether a retry may succeed after this error.
pub(super) fn is_transient(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::Unreachable | ErrorCode::Busy)
}
