//! The consoles of guests, and the root shell of a node.

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::GuestError;
pub use peerage_guest::console::{
    Channel, ConsoleKind, ConsoleRequest, ConsoleRequestError, TerminalSize, UnsupportedError,
};
use peerage_guest::guest_agent::GuestAgentError;
use peerage_inventory::Engine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duplex::Duplex;
use crate::{ApiError, ErrorCode, JsonResponse, Method, Operation};

/// Lists the consoles that a guest's engine offers. It also needs `guest.audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListConsoles {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
}

impl Operation for ListConsoles {
    type Answer = JsonResponse<Vec<GuestConsole>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/consoles";
    const PRIVILEGE: Privilege = Privilege::GuestConsole;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// A console of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestConsole {
    /// Its kind.
    pub console: ConsoleKind,
    /// Why this guest lacks it, and what to do. Null if the guest has it.
    pub unavailable: Option<String>,
}

/// Opens a console of a guest, or runs a command in it. It also needs `guest.audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenGuestConsole {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
}

impl Operation for OpenGuestConsole {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/console";
    const PRIVILEGE: Privilege = Privilege::GuestConsole;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// Opens a root shell on a node, or runs a command there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenNodeShell {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for OpenNodeShell {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/shell";
    const PRIVILEGE: Privilege = Privilege::NodeShell;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Converts the error of a request to a guest agent.
pub fn guest_agent_error(error: impl Into<GuestError>) -> ApiError {
    match error.into() {
        GuestError::NotAllowed(remedy) => {
            let message = "the host does not allow commands, files and passwords in its VMs";
            ApiError::new(ErrorCode::Refused, message).hint(remedy)
        }
        error => console_error(error),
    }
}

fn convert_agent_error(error: &GuestAgentError) -> ApiError {
    let (code, field) = match error {
        GuestAgentError::InvalidUser => (ErrorCode::BadRequest, Some("user")),
        GuestAgentError::InvalidPassword => (ErrorCode::BadRequest, Some("password")),
        GuestAgentError::Busy => (ErrorCode::Busy, None),
        GuestAgentError::InvalidResponse | GuestAgentError::Failed(_) => (ErrorCode::Failed, None),
        _ => (ErrorCode::Refused, None),
    };
    let field = field.map(str::to_owned);
    ApiError { hint: error.hint(), field, ..ApiError::new(code, error.to_string()) }
}

/// Converts the error of a console.
pub fn console_error(error: impl Into<GuestError>) -> ApiError {
    let error = error.into();
    let (code, hint) = match &error {
        GuestError::NotAllowed(remedy) => {
            let message = "the host does not allow this console";
            return ApiError::new(ErrorCode::Refused, message).hint(remedy);
        }
        GuestError::Agent(error) => return convert_agent_error(error),
        GuestError::TimedOut => {
            return ApiError::new(ErrorCode::Failed, "the guest's engine does not answer")
                .hint("`peerage guest list` reports engines that do not respond");
        }
        GuestError::HostAccess(_) => (
            ErrorCode::Forbidden,
            Some(
                "you need the privilege node.shell on its node, and root must have run `peerage \
                 helper allow shell` there",
            ),
        ),
        GuestError::InUse => (
            ErrorCode::NeedsForce,
            Some("close the other session, or take the console over with `--force`"),
        ),
        GuestError::TooManyConsoles(_) => {
            (ErrorCode::Busy, Some("close one; `peerage task list --status running` lists them"))
        }
        GuestError::Unsupported(_) | GuestError::HelperOutdated => (ErrorCode::Refused, None),
        GuestError::InvalidName(_) => (ErrorCode::BadRequest, None),
        _ => (ErrorCode::Failed, None),
    };
    ApiError { hint: hint.map(str::to_owned), ..ApiError::new(code, error.to_string()) }
}
