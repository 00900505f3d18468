//! Identifies the process behind the agent's socket, and builds the errors for an agent that hangs
//! or sends an invalid response.

use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use tokio::net::UnixStream;

/// The hint to print when the agent does not respond.
pub(super) const HANGING_HINT: &str = "it may be stopped (`kill -CONT`) or waiting for its disk; its unit restarts it after a \
     minute, `systemctl restart peerage` does so at once";

/// The agent process at the other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct AgentPeerProcess {
    /// The agent's process id, if the kernel reports it.
    pid: Option<i32>,
    /// The agent's URL, if it is reached over HTTPS.
    url: Option<String>,
    /// Whether the request is a write, which might have been applied even if it timed out.
    writes: bool,
}

impl AgentPeerProcess {
    pub(super) fn from_stream(stream: &UnixStream, writes: bool) -> Self {
        let pid = stream.peer_cred().ok().and_then(|credentials| credentials.pid());
        Self { pid: pid.filter(|pid| *pid > 0), url: None, writes }
    }

    pub(super) fn remote(url: String, writes: bool) -> Self {
        Self { pid: None, url: Some(url), writes }
    }

    /// Like [`Self::timeout_error`], for a request that the agent may have forwarded to `node`.
    pub(super) fn timeout_error_through(&self, node: Option<&str>, silence: Duration) -> ApiError {
        let Some(node) = node else { return self.timeout_error(silence) };
        let message = format!("no answer came from {node} within {} s", silence.as_secs());
        let applied = if self.writes { "the request may have been applied anyway; " } else { "" };
        ApiError::new(ErrorCode::Unreachable, message).hint(format!(
            "{applied}if `peerage status` works on this host, look at the agent on {node}"
        ))
    }

    /// Returns the error for an agent that sent nothing for `silence`.
    pub(super) fn timeout_error(&self, silence: Duration) -> ApiError {
        if let Some(url) = &self.url {
            let message = format!("nothing came from {url} for {} s", silence.as_secs());
            let applied =
                if self.writes { "the request may have been applied anyway; " } else { "" };
            return ApiError::new(ErrorCode::Unreachable, message)
                .hint(format!("{applied}check the network, and the agent on that node"));
        }
        let pid = self.pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
        let seconds = silence.as_secs();
        let message =
            format!("the agent{pid} does not answer: nothing came from it for {seconds} s");
        let hint = match (self.pid, self.writes) {
            (None, false) => HANGING_HINT.to_owned(),
            (Some(pid), false) => format!("`ps -o stat,wchan -p {pid}` shows why: {HANGING_HINT}"),
            (_, true) => {
                format!(
                    "the request may have been applied anyway: check before you retry; \
                     {HANGING_HINT}"
                )
            }
        };
        ApiError::new(ErrorCode::Unreachable, message).hint(hint)
    }
}

/// Returns the error for a response that cannot be parsed.
pub(super) fn invalid_response_error(error: &serde_json::Error) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("cannot parse the agent's response: {error}"))
        .hint("the versions may differ: compare `peerage status` and `peerage --version`")
}
