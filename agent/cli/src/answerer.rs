//! Identifies the process behind the agent's socket, and builds the errors for an agent that hangs
//! or sends an invalid response.

use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use tokio::net::UnixStream;

/// The hint for an agent that hangs.
pub(super) const HANGING_HINT: &str = "it may be stopped (`kill -CONT`), or wait for its disk; its unit starts \
     it anew after a minute, `systemctl restart peerage` at once";

/// The agent process at the other end of the socket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Answerer {
    /// The listening process, if the kernel reports it.
    pid: Option<i32>,
    /// Whether the request changes state.
    writes: bool,
}

impl Answerer {
    pub(super) fn of(stream: &UnixStream, writes: bool) -> Self {
        let pid = stream.peer_cred().ok().and_then(|credentials| credentials.pid());
        Self { pid: pid.filter(|pid| *pid > 0), writes }
    }

    /// Returns the error for an agent that sent nothing for `silence`.
    pub(super) fn hangs(&self, silence: Duration) -> ApiError {
        let pid = self.pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
        let seconds = silence.as_secs();
        let message =
            format!("the agent{pid} does not answer: nothing came from it for {seconds} s");
        let hint = match (self.pid, self.writes) {
            (None, false) => HANGING_HINT.to_owned(),
            (Some(pid), false) => format!("`ps -o stat,wchan -p {pid}` tells why: {HANGING_HINT}"),
            (_, true) => {
                format!(
                    "what was asked for may be done all the same: look before you ask again; {HANGING_HINT}"
                )
            }
        };
        ApiError::new(ErrorCode::Unreachable, message).hint(hint)
    }
}

/// Returns the error for a response that cannot be parsed.
pub(super) fn not_understood(error: &serde_json::Error) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("the agent's answer is not understood: {error}"))
        .hint("is it of another version? `peerage status` and `peerage --version` tell")
}
