//! Member status: the state, and a reason that an operator can act on.

use std::fmt;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::HumanDuration;

/// The liveness state of a member, as seen by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The member is in the roster but has not been seen yet. This lasts up to three seconds, or
    /// longer with hundreds of members.
    Unknown,
    /// The member responds, directly or through another member.
    Alive,
    /// The member did not respond, and will be declared down unless it refutes the suspicion.
    Suspect,
    /// The member responds neither to this node nor to others.
    Down,
    /// The member sent a leave message because its agent was stopped.
    Left,
}

impl State {
    /// Returns whether the member is alive or only suspect.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        })
    }
}

/// Evidence that a member has failed, from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// The member missed a heartbeat, or did not acknowledge one.
    Missed,
    /// Dialing the member timed out, or the connection broke. The member gets as long to prove that
    /// it is alive as after a missed heartbeat.
    Unreachable,
    /// The member's host reported that nothing is listening on the agent's port.
    Refused,
}

/// The unanswered probes since a member was last heard from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeAttempts {
    /// The number of direct probes.
    pub probes: u32,
    /// The time that the probes spanned.
    pub over: Duration,
    /// The members asked for an indirect probe, at most six.
    pub through: Vec<NodeId>,
}

/// How an absent member came back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryKind {
    /// The member's agent restarted, with or without a reboot of the host.
    Restarted,
    /// The member's agent kept running and had marked this node as down too, so the network had
    /// failed.
    CutOff,
    /// The member's agent kept running, so either the network failed or its host stalled.
    SameBoot,
}

/// The reason for a member's current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateReason {
    /// The member was just added to the roster.
    Taught,
    /// The member was seen for the first time.
    Met,
    /// The member responded after being suspected.
    Answered,
    /// The member came back after an absence.
    Back {
        /// How long the member was away; zero if it was back before its absence was detected.
        after: Duration,
        /// What had caused the absence, as far as is known.
        how: RecoveryKind,
    },
    /// The member responded neither to direct nor to indirect probes.
    NoAnswer {
        /// The unanswered probes.
        tried: ProbeAttempts,
    },
    /// Another node reported the member as suspect or down.
    Reported {
        /// The node that sent the report. It is not necessarily the node that detected the failure.
        by: NodeId,
        /// Time since this node last heard from the reported member; `None` if the two had not
        /// communicated recently.
        silent: Option<Duration>,
    },
    /// The member's host reported that nothing is listening on the agent's port, and the member did
    /// not respond to probes.
    Refused {
        /// The unanswered probes.
        tried: ProbeAttempts,
    },
    /// The member sent a leave message.
    Goodbye,
    /// The member has not been seen since this agent started.
    NeverHeard,
}

impl StateReason {
    /// Describes the reason for an operator. The callback returns the display name of a node.
    pub fn describe(&self, display_name: impl Fn(&NodeId) -> String) -> String {
        match self {
            Self::Taught => "it has just joined".into(),
            Self::Met => "first contact".into(),
            Self::Answered => "answered".into(),
            Self::Back { after, how } => {
                let how = match how {
                    RecoveryKind::Restarted => "its agent restarted",
                    RecoveryKind::CutOff => {
                        "its agent kept running and also lost contact with this node, so the \
                         network had failed"
                    }
                    RecoveryKind::SameBoot => {
                        "its agent kept running, so the network had failed or the host had stalled"
                    }
                };
                if after.is_zero() {
                    format!("back online after a brief interruption: {how}")
                } else {
                    format!("back online after {}: {how}", HumanDuration(*after))
                }
            }
            Self::NoAnswer { tried } => tried.describe(display_name),
            Self::Reported { by, silent: Some(silent) } => {
                format!(
                    "reported by {} after {} without contact",
                    display_name(by),
                    HumanDuration(*silent)
                )
            }
            Self::Reported { by, silent: None } => {
                format!("reported by {}", display_name(by))
            }
            Self::Refused { tried } => {
                format!("its port is closed, and {}", tried.describe(display_name))
            }
            Self::Goodbye => "shut down gracefully".into(),
            Self::NeverHeard => "not seen since this agent started".into(),
        }
    }
}

impl fmt::Display for StateReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|node| node.short()))
    }
}

impl ProbeAttempts {
    fn describe(&self, display_name: impl Fn(&NodeId) -> String) -> String {
        let mut message = match self.probes {
            0 => "no answer".to_owned(),
            1 => format!("a probe got no response in {}", HumanDuration(self.over)),
            probes => format!("{probes} probes got no response in {}", HumanDuration(self.over)),
        };
        if !self.through.is_empty() {
            let through: Vec<String> = self.through.iter().map(display_name).collect();
            message += &format!(", directly or through {}", through.join(", "));
        }
        message
    }
}

/// The current status of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The liveness state.
    pub state: State,
    /// When the member entered this state, on the [`peerage_types::time::Now::mono`] clock.
    pub since: Duration,
    /// The reason for this state.
    pub why: StateReason,
    /// The number that identifies the latest known run of the member's agent; `None` if the member
    /// has not been seen yet.
    pub boot: Option<u64>,
    /// Whether the member was alive at any time since this agent started.
    pub was_alive: bool,
    /// When the member was last heard from directly, on the [`peerage_types::time::Now::mono`]
    /// clock. Only this node's two ring neighbours are heard from continuously.
    pub heard: Option<Duration>,
    /// The node that relays this member's responses while the direct path to it is broken.
    pub through: Option<NodeId>,
}

/// A change in a member's liveness state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessEvent {
    /// The member.
    pub node: NodeId,
    /// The previous state. Equals `to` if the node restarted before its absence was detected.
    pub from: State,
    /// The new state.
    pub to: State,
    /// The reason for the change.
    pub why: StateReason,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_described_in_plain_text() {
        let display_name = |node: &NodeId| format!("pve-{}", node.as_bytes()[0]);
        let node = |n| NodeId([n; 32]);
        let over = Duration::from_millis(2_140);
        let tried = ProbeAttempts { probes: 3, over, through: vec![node(1), node(4), node(5)] };
        for (why, message) in [
            (
                StateReason::NoAnswer { tried: tried.clone() },
                "3 probes got no response in 2.1 s, directly or through pve-1, pve-4, pve-5",
            ),
            (
                StateReason::Refused { tried: ProbeAttempts { through: vec![], ..tried } },
                "its port is closed, and 3 probes got no response in 2.1 s",
            ),
            (StateReason::NoAnswer { tried: ProbeAttempts::default() }, "no answer"),
            (
                StateReason::Reported { by: node(2), silent: Some(over) },
                "reported by pve-2 after 2.1 s without contact",
            ),
            (
                StateReason::Back {
                    after: Duration::from_millis(41_200),
                    how: RecoveryKind::CutOff,
                },
                "back online after 41 s: its agent kept running and also lost contact with this node, so \
                 the network had failed",
            ),
            (
                StateReason::Back { after: Duration::ZERO, how: RecoveryKind::Restarted },
                "back online after a brief interruption: its agent restarted",
            ),
        ] {
            assert_eq!(why.describe(display_name), message);
        }
        let reported = StateReason::Reported { by: node(0xab), silent: None };
        assert_eq!(reported.to_string(), "reported by abababab");
    }
}
