//! Reads the output of a container.

use hyper::Method;
use peerage_api::text::url_encoded;
use peerage_model::logs::{LogPage, LogQuery};

use super::{Docker, success_body};
use crate::discovery::EngineSite;
use crate::driver::{EngineError, parse_time_ms};

/// Reads a container's output.
pub(crate) async fn read_log(
    site: &EngineSite,
    id: &str,
    query: &LogQuery,
) -> Result<LogPage, EngineError> {
    let mut docker = Docker::new(site);
    docker.connect().await?;
    let after_s = query
        .after
        .as_ref()
        .and_then(|nanos| nanos.parse::<u64>().ok())
        .map(|nanos| nanos / 1_000_000_000);
    let since = after_s
        .or(Some(query.since_ms / 1000))
        .filter(|it| *it > 0)
        .map(|it| format!("&since={it}"))
        .unwrap_or_default();
    // The last line is always read, since it gives the cursor.
    let (id, tail) = (url_encoded(id, false), query.tail.max(1));
    let path = format!(
        "{}/containers/{id}/logs?stdout=1&stderr=1&timestamps=1&tail={tail}{since}",
        docker.prefix
    );
    let response = docker.client.request(Method::GET, &path, "").await?;
    Ok(LogPage::from_docker(&success_body(response)?, query, parse_time_ms))
}
