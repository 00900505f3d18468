//! The failures of Ceph's programs.

use rustix::io::Errno;

const MESSAGE_CHARS_MAX: usize = 300;

/// Why a program has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CephErrorKind {
    /// The pool answers, and lacks the image, the object or the key.
    NotFound,
    /// The name is taken.
    Exists,
    /// Another client has the image open.
    Busy,
    /// The user lacks a capability.
    Denied,
    /// The monitors do not answer, or reject the key.
    NoMonitors,
    /// A request has timed out, and may still take effect.
    TimedOut,
    /// Anything else, such as a missing pool.
    Other,
}

/// The failure of a program.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct CephError {
    /// Its kind.
    pub kind: CephErrorKind,
    /// What the program has printed.
    pub message: String,
}

impl CephError {
    pub(super) fn other(message: impl ToString) -> Self {
        Self { kind: CephErrorKind::Other, message: message.to_string() }
    }

    /// Classifies a failure. `rados` and `ceph` have the number of most errors only in their text.
    pub fn from_output(program: &str, code: Option<i32>, stderr: &str) -> Self {
        let printed = Vec::from_iter(stderr.split_whitespace()).join(" ");

        let connection_failures =
            ["failed to fetch mon config", "couldn't connect", "connecting to"];
        let kind = if connection_failures.iter().any(|text| printed.contains(text)) {
            CephErrorKind::NoMonitors
        } else if has_errno(code, &printed, Errno::TIMEDOUT) || printed.contains("timed out") {
            CephErrorKind::TimedOut
        } else if printed.contains("error opening pool") {
            CephErrorKind::Other
        } else if has_errno(code, &printed, Errno::NOENT) || printed.starts_with("No such key") {
            CephErrorKind::NotFound
        } else if has_errno(code, &printed, Errno::EXIST) {
            CephErrorKind::Exists
        } else if has_errno(code, &printed, Errno::BUSY) {
            CephErrorKind::Busy
        } else if has_errno(code, &printed, Errno::ACCESS)
            || printed.contains("(1) Operation not permitted")
        {
            CephErrorKind::Denied
        } else {
            CephErrorKind::Other
        };
        Self { kind, message: format!("{program}: {printed:.MESSAGE_CHARS_MAX$}") }
    }
}

fn has_errno(code: Option<i32>, printed: &str, errno: Errno) -> bool {
    let number = errno.raw_os_error();
    code == Some(number) || printed.contains(&format!("({number})"))
}

#[cfg(test)]
mod tests {
    use super::CephErrorKind::*;
    use super::*;

    /// The texts are those of Ceph 16.2.
    #[test]
    fn only_an_answer_of_the_pool_means_that_something_is_missing() {
        for (code, stderr, kind) in [
            (2, "rbd: error opening image no: (2) No such file or directory", NotFound),
            (1, "No such key: vms/x/n", NotFound),
            (1, "error getting vms/no: (2) No such file or directory", NotFound),
            (2, "rbd: error opening pool 'no': (2) No such file or directory", Other),
            (1, "error opening pool no: (2) No such file or directory", Other),
            (2, "rbd: couldn't connect to the cluster!", NoMonitors),
            (1, "failed to fetch mon config (--no-mon-config to skip)", NoMonitors),
            (1, "[errno 110] RADOS timed out (error connecting to the cluster)", NoMonitors),
            (110, "rbd: error opening image a: (110) Connection timed out", TimedOut),
            (13, "Error EACCES: access denied", Denied),
        ] {
            assert_eq!(CephError::from_output("", Some(code), stderr).kind, kind, "{stderr}");
        }
    }
}
