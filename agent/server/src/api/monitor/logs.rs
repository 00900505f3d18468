//! Handlers for the logs of guests and agents.

use std::time::Duration;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::monitor::logs::{GetAgentLog, GetGuestLog};
use peerage_api::{ApiError, ApiResult, ErrorCode, JsonResponse, Operation, Since};
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_host::log;
use peerage_inventory::GuestKey;
use peerage_monitor_proto::logs::{LINES_MAX, LogLine, LogPage, LogQuery};
use peerage_types::redact::redact;
use tokio::time::timeout;

use crate::api::calls::OtherNode;
use crate::api::failure::bad_request;
use crate::api::{Agent, Serve, Target, authorize};

const DEFAULT_TAIL: usize = 100;
const CURSOR_BYTES_MAX: usize = 512;
const REMOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Another node's times are dropped from here on, since a year beyond 9999 cannot be formatted.
const TIME_MS_LIMIT: u64 = 1 << 44;

impl Serve<GetGuestLog> for Agent {
    async fn serve(&self, caller: &Caller, request: GetGuestLog) -> ApiResult<LogPage> {
        // A rule that hides a guest also hides its log.
        let requirement = Privilege::GuestAudit.on(request.resource());
        authorize(&self.sign_in.rights().policy(), caller, requirement)?;
        let query = self.log_query(request.tail, request.since, request.after.clone())?;
        match self.resolve_target(&request.node)? {
            Target::Here => {
                let _permit = self.diagnosis_permits.acquire().await;
                let guest = GuestKey { engine: request.engine, key: request.key };
                self.guests.read_log(&guest, query).await
            }
            Target::There(other) => {
                let request = GetGuestLog { node: other.id.to_string(), ..request };
                self.remote_log(caller, other, &request).await
            }
        }
    }
}

impl Serve<GetAgentLog> for Agent {
    async fn serve(&self, caller: &Caller, request: GetAgentLog) -> ApiResult<LogPage> {
        let query = self.log_query(request.tail, request.since, request.after.clone())?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetAgentLog { node: other.id.to_string(), ..request };
            return self.remote_log(caller, other, &request).await;
        }
        // The cursors of the lines in memory are numbers.
        let continues_in_memory =
            query.after.as_ref().is_some_and(|cursor| cursor.parse::<u128>().is_ok());
        if log::to_journal() && !continues_in_memory {
            let _permit = self.diagnosis_permits.acquire().await;
            let read_log = HostRequest::ReadAgentLog(query.clone());
            if let Ok(HostResponse::Log(mut page)) =
                self.guests.helper().request_host(&read_log).await
                && page.cursor.is_some()
            {
                // The journal can have lines that were written without redaction.
                for line in &mut page.lines {
                    line.text = redact(&line.text);
                }
                return Ok(page);
            }
        }
        let note = query.after.is_none().then(|| "the journal is not available, so these are only the last lines since the agent started".to_owned());
        Ok(LogPage { note, ..log::recent_lines(&query) })
    }
}

impl Agent {
    fn log_query(
        &self,
        tail: Option<u32>,
        since: Option<Since>,
        after: Option<String>,
    ) -> ApiResult<LogQuery> {
        let tail = match tail {
            Some(tail) => tail as usize,
            None if since.is_some() || after.is_some() => LINES_MAX,
            None => DEFAULT_TAIL,
        };
        if tail > LINES_MAX {
            return Err(bad_request(format!("at most {LINES_MAX} lines can be read at once")));
        }
        if after.as_ref().is_some_and(|cursor| {
            cursor.len() > CURSOR_BYTES_MAX || !cursor.bytes().all(|byte| byte.is_ascii_graphic())
        }) {
            return Err(bad_request("`after` must be the cursor of an earlier page"));
        }
        Ok(LogQuery { tail, since_ms: since.map_or(0, |since| since.ms(self.now_ms())), after })
    }

    async fn remote_log(
        &self,
        caller: &Caller,
        other: OtherNode,
        request: &(impl Operation<Answer = JsonResponse<LogPage>> + Sync),
    ) -> ApiResult<LogPage> {
        let timeout_error =
            ApiError::new(ErrorCode::NodeUnreachable, format!("{} does not answer", other.name));
        let mut page: LogPage = timeout(REMOTE_TIMEOUT, self.ask(caller, other, request))
            .await
            .map_err(|_| timeout_error)??;
        // The other node is not trusted to have escaped its text, or to give a time that can be shown.
        for line in &mut page.lines {
            let time_ms = line.time_ms.filter(|time_ms| *time_ms < TIME_MS_LIMIT);
            *line = LogLine::new(time_ms, line.text.as_bytes());
        }
        Ok(page)
    }
}
