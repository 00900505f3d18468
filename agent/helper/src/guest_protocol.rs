//! The helper's requests about guests and consoles.

use std::path::PathBuf;

use peerage_guest::console::ConsoleRequest;
use peerage_guest::vm::{VmContext, VmRequest};
use peerage_guest::{GuestOperation, GuestRef};
use serde::{Deserialize, Serialize};

/// A request whose response is a `Result` with a [`GuestError`](peerage_guest::GuestError).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(clippy::large_enum_variant, reason = "a connection carries one request")]
pub(super) enum GuestRequest {
    /// Its result is a [`GuestOutcome`](peerage_guest::GuestOutcome).
    GuestOperation {
        operation: GuestOperation,
        configured_path: Option<PathBuf>,
        /// Whether an [`OutputLine`] may precede the result.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        wants_output: bool,
    },
    /// Its result comes with a socket, which carries the console's messages.
    Console { target: ConsoleTarget, request: ConsoleRequest },
    /// Its result comes with a socket to the worker.
    Vm { request: VmRequest, context: VmContext },
    /// Its result comes with a socket to the address observer.
    ObserveAddresses,
    /// Its result is the helper's advertisement of features.
    Features,
}

/// A line that an engine has logged during an operation.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OutputLine {
    pub(super) output: String,
}

/// A function that gets the text of each line that an engine logs.
pub type OutputHandler<'a> = &'a (dyn Fn(&str) + Sync);

/// Where a console is opened.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConsoleTarget {
    /// On the host itself.
    Host,
    /// In a guest.
    Guest {
        /// The guest.
        guest: GuestRef,
        /// The engine's socket or directory, if the agent's configuration sets one.
        configured_path: Option<PathBuf>,
        /// Whether the user may have a shell on the host. The allowlist must permit that too.
        may_access_host: bool,
    },
    /// In a VM, through its guest agent.
    GuestAgent {
        /// The VM.
        guest: GuestRef,
        /// The engine's socket, if the agent's configuration sets one.
        configured_path: Option<PathBuf>,
    },
}
