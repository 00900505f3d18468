//! The errors of a step. They name no guest, because a Deny may hide it from those who see the
//! rollout.

use peerage_api::ApiError;
use peerage_helper::HelperError;
use peerage_node::replica::WriteFailure;

/// Why a step has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Helper(#[from] HelperError),
    #[error(transparent)]
    Maintenance(#[from] ApiError),
    #[error(transparent)]
    Write(#[from] WriteFailure),

    #[error("another rollout has replaced this one")]
    Replaced,
    #[error("the step was cancelled")]
    Cancelled,
    #[error("the command was not run, because the step was cancelled")]
    CancelledBeforeCommand,
    #[error("the agent stopped before the command began")]
    AgentStopped,
    #[error("{0}")]
    LeaseEnded(String),
    #[error("the node reaches no other member")]
    Isolated,
    #[error("{0}")]
    MembersUnreachable(String),
    #[error("{0}")]
    Unhealthy(String),

    #[error("the command {missing} is not allowed on this node")]
    CommandNotAllowed { missing: String },
    #[error("{0}")]
    RemovesPackages(String),
    #[error("the command {command} could not be started")]
    CommandNotStarted { command: &'static str },
    #[error("{why}{}", quote(last_line))]
    CommandFailed { why: String, last_line: Option<String>, is_host_unchanged: bool },
    #[error("the host restarted before the command ended")]
    HostRestarted,
    #[error("the host did not go down: {why}{}", quote(last_line))]
    PowerCommandFailed { why: String, last_line: Option<String> },
    #[error("the host did not go down")]
    StillUp,

    #[error(
        "a VM is frozen after a takeover, and a shutdown could damage its disks: move \
         the other guests away, and then reset the host or cut its power"
    )]
    FrozenVm,
    #[error(
        "a paused VM would lose its memory: resume or stop the VMs that `peerage guest \
         list state:paused` shows on this node, or if /var/lib/libvirt/qemu/save is full, free space"
    )]
    PausedVm,
    #[error("nothing was done, because the node cannot be drained: {why}")]
    NotDrainable { why: String },
    #[error(
        "not all guests could be migrated or stopped: `peerage task list --action guest` shows which"
    )]
    GuestsNotEvacuated,
    #[error("not all guests could be stopped: `peerage task list --action guest` shows which")]
    GuestsNotStopped,
    #[error("not all guests could be started: `peerage task list --action guest` shows which")]
    GuestsNotStarted,

    #[error("nothing was done, because {why}")]
    NothingDone { why: Box<Self> },
    #[error("the host was left running, because {why}")]
    LeftRunning { why: Box<Self> },
    #[error("{why}; {error}")]
    UndoFailed { why: Box<Self>, error: Box<Self> },
}

fn quote(last_line: &Option<String>) -> String {
    last_line.as_ref().map(|line| format!(": {line}")).unwrap_or_default()
}
