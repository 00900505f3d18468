//! Reads the output of a container.

use bytes::Bytes;
use peerage_api::text::url_encoded;
use peerage_monitor_proto::logs::{DockerCursor, LINES_MAX, LogPage, LogQuery};

use super::{Docker, success_body};
use crate::discovery::EngineSite;
use crate::driver::{Driver as _, EngineError, parse_time_ms};
use crate::http::BodyPart;

/// How much of a response is read. It is several pages, since a request can only name a whole second.
const BODY_BYTES_MAX: usize = 8 << 20;

const TOO_MANY: &str = "earlier lines are left out, because there are too many";

/// Reads a container's output.
pub(crate) async fn read_log(
    site: &EngineSite,
    id: &str,
    query: &LogQuery,
) -> Result<LogPage, EngineError> {
    let mut docker = Docker::new(site);
    docker.connect().await?;
    let log = ContainerLog { docker, id };
    let after = query.after.as_deref().and_then(DockerCursor::parse);
    let since_s = after.map_or(u128::from(query.since_ms / 1000), DockerCursor::seconds);
    match after {
        Some(after) if query.follows() => log.read_after(after, query).await,
        _ => log.read_last(since_s, query).await,
    }
}

struct ContainerLog<'a> {
    docker: Docker,
    id: &'a str,
}

impl ContainerLog<'_> {
    async fn read_after(
        &self,
        after: DockerCursor,
        query: &LogQuery,
    ) -> Result<LogPage, EngineError> {
        // Without `tail`, the engine reads the container's whole log, so that is only done for a burst.
        let (mut body, mut is_cut) = self.fetch(after.seconds(), Some(LINES_MAX)).await?;
        if body.iter().filter(|byte| **byte == b'\n').count() >= LINES_MAX || is_cut {
            (body, is_cut) = self.fetch(after.seconds(), None).await?;
        }
        let mut page = LogPage::from_docker(&body, query, parse_time_ms);
        if is_cut && page.lines.is_empty() {
            page.cursor = Some(after.next_second().to_string());
            page.note = Some(TOO_MANY.to_owned());
        }
        Ok(page)
    }

    async fn read_last(&self, since_s: u128, query: &LogQuery) -> Result<LogPage, EngineError> {
        // The last line is always read, since it gives the cursor.
        let mut tail = query.tail.max(1);
        let mut page = loop {
            match self.fetch(since_s, Some(tail)).await? {
                (_, is_cut) if is_cut && tail > 1 => tail = tail.div_ceil(4),
                (body, _) => break LogPage::from_docker(&body, query, parse_time_ms),
            }
        };
        // With times in whole seconds, the cursor must count all lines of the last second.
        let cursor = page.cursor.as_deref().and_then(DockerCursor::parse);
        if let Some(cursor) = cursor
            && cursor.is_whole_second()
            && cursor.lines >= tail
            && let (body, is_cut) = self.fetch(cursor.seconds(), None).await?
            && !is_cut
        {
            page = LogPage::from_docker(&body, query, parse_time_ms);
        }
        if tail < query.tail {
            page.note = Some(TOO_MANY.to_owned());
        }
        Ok(page)
    }

    /// Returns the lines since a second, or only the last `tail` of them, and whether the end is missing.
    async fn fetch(
        &self,
        since_s: u128,
        tail: Option<usize>,
    ) -> Result<(Bytes, bool), EngineError> {
        let prefix = &self.docker.prefix;
        let id = url_encoded(self.id, false);
        let mut path = format!("{prefix}/containers/{id}/logs?stdout=1&stderr=1&timestamps=1");
        path.extend(tail.map(|tail| format!("&tail={tail}")));
        path.extend((since_s > 0).then(|| format!("&since={since_s}")));
        let (response, dropped) =
            self.docker.client.get_part(&path, BodyPart::Start, BODY_BYTES_MAX).await?;
        let mut body = success_body(response)?;
        if dropped > 0 {
            let last_newline = body.iter().rposition(|byte| *byte == b'\n');
            body.truncate(last_newline.map_or(body.len(), |at| at + 1));
        }
        Ok((body, dropped > 0))
    }
}
