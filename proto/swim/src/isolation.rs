//! Detects that this node itself is isolated when most other members stop responding at once.
//!
//! To a node with an unplugged cable, all others look dead. It must not suggest removing them, nor
//! remove them unless the operator forces it, or it would be the only member left when the
//! partition heals. The evidence is how many members it reaches, whether they failed together, and
//! the state of its own network interfaces.

use std::fmt;
use std::time::Duration;

use crate::liveness::{MemberStatus, State, StateReason};

/// Members that are declared down within this time of each other count as having failed together.
/// The window is long because an isolated node declares them down one after another.
const CORRELATION_WINDOW: Duration = Duration::from_secs(60);

/// Minimum number of unresponsive members before this node suspects that its own connection has
/// failed.
const SILENT_MIN: usize = 2;

/// A network interface of this host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkCard {
    /// The interface name.
    pub name: String,
    /// Whether the interface is enabled and has a carrier.
    pub is_up: bool,
}

/// The state of this host's network interfaces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Network {
    /// The state is unknown, because the agent listens only locally or the interfaces cannot be
    /// queried.
    #[default]
    Unknown,
    /// The host's interfaces that have an address; at least one.
    Cards(Vec<NetworkCard>),
    /// The host no longer has an address that other nodes could reach.
    Gone,
}

impl Network {
    /// Returns the names of the interfaces that are down.
    fn down_interfaces(&self) -> Vec<String> {
        match self {
            Self::Cards(cards) => {
                cards.iter().filter(|card| !card.is_up).map(|card| card.name.clone()).collect()
            }
            Self::Unknown | Self::Gone => Vec::new(),
        }
    }

    /// Returns whether the host has no working interface.
    fn has_no_working_interface(&self) -> bool {
        match self {
            Self::Unknown => false,
            Self::Cards(cards) => cards.iter().all(|card| !card.is_up),
            Self::Gone => true,
        }
    }
}

/// How many members a node can reach, including itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reach {
    /// The total number of members.
    pub members: usize,
    /// The number of members that respond.
    pub reached: usize,
}

impl Reach {
    /// Returns whether the node reaches fewer than half of the members, and so might be on the
    /// smaller side of a partition.
    pub fn is_minority(&self) -> bool {
        self.reached * 2 < self.members
    }
}

/// A node's assessment of its own connectivity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connectivity {
    /// How many members this node reaches.
    pub reach: Reach,
    /// Evidence that this node is isolated; `None` if there is none.
    pub isolation: Option<Isolation>,
}

/// Evidence that this node is isolated. Displays as a sentence about this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Isolation {
    /// How many members this node reaches, including itself.
    pub reach: Reach,
    /// Whether none of the unresponsive members has been seen since the agent started.
    pub since_the_start: bool,
    /// The interfaces that are down.
    pub down: Vec<String>,
    /// Whether the host has lost all its addresses.
    pub is_gone: bool,
    /// Whether isolation is certain because the host has no working interface.
    pub is_certain: bool,
}

impl Connectivity {
    /// Assesses connectivity from the status of the other members and of the local network.
    pub fn of<'a>(others: impl IntoIterator<Item = &'a MemberStatus>, network: &Network) -> Self {
        let others: Vec<&MemberStatus> = others.into_iter().collect();
        let reach =
            Reach { members: others.len() + 1, reached: count_in(&others, &[State::Alive]) + 1 };
        let is_alone = reach.reached == 1;
        // A member that sent a leave message is silent because it left or was stopped, not because
        // of the network.
        let expected = others.len() - count_in(&others, &[State::Left]);

        // Members that were never seen since this agent started all seem to have failed at the same
        // moment. They count as evidence of isolation only if no member is reachable; otherwise
        // they might simply have been offline for a long time.
        let down = others.iter().copied().filter(|other| other.state == State::Down);
        let silent: Vec<_> = down.filter(|other| is_alone || !is_never_seen(other)).collect();

        let is_certain = network.has_no_working_interface()
            && is_alone
            && count_in(&others, &[State::Suspect, State::Down, State::Unknown]) > 0;
        let failed_together = largest_correlated_group(&silent);
        let is_likely = failed_together >= SILENT_MIN && failed_together * 2 > expected;
        let isolation = (is_certain || is_likely).then(|| Isolation {
            reach,
            since_the_start: is_alone
                && !silent.is_empty()
                && silent.iter().copied().all(is_never_seen),
            down: network.down_interfaces(),
            is_gone: *network == Network::Gone,
            is_certain,
        });
        Self { reach, isolation }
    }

    /// Returns whether this node's view is reliable enough to suggest removing a member that looks
    /// dead.
    pub fn can_suggest_removal(&self) -> bool {
        !self.reach.is_minority() && self.isolation.is_none()
    }

    /// Returns whether removing a member from this node requires `--force`.
    pub fn needs_force_to_remove(&self) -> bool {
        let is_certain = self.isolation.as_ref().is_some_and(|isolation| isolation.is_certain);
        self.reach.is_minority() || is_certain
    }
}

/// Returns the largest number of `members` that went down within one [`CORRELATION_WINDOW`].
fn largest_correlated_group(members: &[&MemberStatus]) -> usize {
    let group_sizes = members.iter().map(|first| {
        let window = first.since..=first.since + CORRELATION_WINDOW;
        members.iter().filter(|member| window.contains(&member.since)).count()
    });
    group_sizes.max().unwrap_or(0)
}

fn count_in(members: &[&MemberStatus], states: &[State]) -> usize {
    members.iter().filter(|member| states.contains(&member.state)).count()
}

fn is_never_seen(member: &MemberStatus) -> bool {
    member.why == StateReason::NeverHeard || !member.was_alive
}

impl Isolation {
    /// Returns advice for the operator.
    pub fn hint(&self) -> String {
        let look = if self.is_gone {
            "check this host's network first (`ip address`): the other nodes may be online"
        } else if !self.down.is_empty() {
            "check this host's network cable first (`ip link`): the other nodes may be online"
        } else {
            "check this host's network first: the other nodes may be online"
        };
        format!("{look}; {RECONNECT_HINT}")
    }
}

/// Operator advice for when the addresses of this node and of its peers have both changed, so that
/// neither side can find the other.
pub const RECONNECT_HINT: &str = "if their addresses have changed, run `peerage invite` on one of \
     them, then `peerage reconnect TOKEN` here";

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reach: Reach { members, reached }, down, .. } = self;
        match reached {
            0 | 1 => f.write_str("this node cannot reach any other member")?,
            _ => write!(f, "this node reaches {} of {} other members", reached - 1, members - 1)?,
        }
        if self.since_the_start {
            f.write_str(" since its agent started")?;
        }
        match &down[..] {
            _ if self.is_gone => f.write_str("; this host has only a loopback address"),
            [] => Ok(()),
            [card] => write!(f, "; the interface {card} is down"),
            cards => write!(f, "; the interfaces {} are down", cards.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::liveness::ProbeAttempts;

    fn member_status(state: State, since_s: u64) -> MemberStatus {
        MemberStatus {
            state,
            since: Duration::from_secs(since_s),
            why: StateReason::NoAnswer { tried: ProbeAttempts::default() },
            boot: None,
            heard: Some(Duration::ZERO),
            was_alive: true,
            through: None,
        }
    }

    fn network_with_interfaces(cards: &[(&str, bool)]) -> Network {
        let card =
            |(name, is_up): &(&str, bool)| NetworkCard { name: (*name).into(), is_up: *is_up };
        Network::Cards(cards.iter().map(card).collect())
    }

    fn working_network() -> Network {
        network_with_interfaces(&[("eth0", true)])
    }

    fn isolation_message(others: &[MemberStatus], network: &Network) -> Option<String> {
        Connectivity::of(others, network).isolation.map(|isolation| isolation.to_string())
    }

    #[test]
    fn simultaneous_failures_suggest_isolation() {
        let all = [
            member_status(State::Down, 10),
            member_status(State::Down, 14),
            member_status(State::Down, 13),
        ];
        assert_eq!(
            isolation_message(&all, &working_network()).unwrap(),
            "this node cannot reach any other member"
        );
        let pulled = network_with_interfaces(&[("eth0", false)]);
        assert_eq!(
            isolation_message(&all, &pulled).unwrap(),
            "this node cannot reach any other member; the interface eth0 is down"
        );
        let both = network_with_interfaces(&[("eth0", false), ("eth1", false)]);
        assert_eq!(
            isolation_message(&all, &both).unwrap(),
            "this node cannot reach any other member; the interfaces eth0, eth1 are down"
        );
        let gone = "this node cannot reach any other member; this host has only a loopback address";
        assert_eq!(isolation_message(&all, &Network::Gone).unwrap(), gone);
        let connectivity = Connectivity::of(&all, &working_network());
        assert!(!connectivity.can_suggest_removal() && connectivity.needs_force_to_remove());
        let most = [&all[..], &[member_status(State::Alive, 1)]].concat();
        assert_eq!(
            isolation_message(&most, &working_network()).unwrap(),
            "this node reaches 1 of 4 other members"
        );
    }

    #[test]
    fn interface_down_is_reported_before_members_fail() {
        let pulled = network_with_interfaces(&[("eth0", false)]);
        let soon = [member_status(State::Suspect, 10)];
        assert_eq!(
            isolation_message(&soon, &pulled).unwrap(),
            "this node cannot reach any other member; the interface eth0 is down"
        );
        assert_eq!(isolation_message(&soon, &working_network()), None);
        // One interface being down is no evidence of isolation while a second one works.
        assert_eq!(
            isolation_message(&soon, &network_with_interfaces(&[("eth0", false), ("eth1", true)])),
            None
        );
        assert_eq!(
            isolation_message(&[member_status(State::Alive, 1)], &pulled),
            None,
            "it is reached all the same"
        );
        assert!(Connectivity::of(&soon, &pulled).needs_force_to_remove(), "one of two");
    }

    #[test]
    fn single_or_gradual_failures_are_not_isolation() {
        assert_eq!(
            isolation_message(&[member_status(State::Down, 1)], &working_network()),
            None,
            "one of two"
        );
        let one_of_three = [member_status(State::Down, 1), member_status(State::Alive, 0)];
        assert_eq!(isolation_message(&one_of_three, &working_network()), None);
        assert!(Connectivity::of(&one_of_three, &working_network()).can_suggest_removal());
        let over_days = [member_status(State::Down, 10), member_status(State::Down, 90_000)];
        assert_eq!(isolation_message(&over_days, &working_network()), None);
        // The node reaches no other member, so it is in the minority and needs `--force` to remove
        // one.
        assert!(Connectivity::of(&over_days, &working_network()).needs_force_to_remove());
    }

    #[test]
    fn stopped_agents_do_not_suggest_isolation() {
        let stopped = [
            member_status(State::Left, 1),
            member_status(State::Left, 1),
            member_status(State::Down, 2),
        ];
        assert_eq!(isolation_message(&stopped, &working_network()), None);
        let silent = [
            member_status(State::Left, 1),
            member_status(State::Down, 1),
            member_status(State::Down, 2),
        ];
        assert!(isolation_message(&silent, &working_network()).is_some());
    }

    #[test]
    fn node_isolated_since_start_gets_reconnect_hint() {
        let never = |state| MemberStatus {
            why: StateReason::NeverHeard,
            was_alive: false,
            ..member_status(state, 3)
        };
        let all = [never(State::Down), never(State::Down)];
        let isolation = Connectivity::of(&all, &working_network()).isolation.expect("it is alone");
        assert_eq!(
            isolation.to_string(),
            "this node cannot reach any other member since its agent started"
        );
        assert!(isolation.hint().contains("peerage reconnect TOKEN"), "{}", isolation.hint());
        // In the first seconds, the state of every member is still unknown.
        assert_eq!(
            isolation_message(&[never(State::Unknown), never(State::Unknown)], &working_network()),
            None
        );
    }

    proptest! {
        /// The smaller side of a partition never removes members without `--force`.
        #[test]
        fn minority_side_always_needs_force(here in 1usize..20, there in 1usize..20) {
            prop_assume!(here < there);
            let alive = (1..here).map(|_| member_status(State::Alive, 0));
            let others: Vec<_> = alive.chain((0..there).map(|_| member_status(State::Down, 5))).collect();
            let connectivity = Connectivity::of(&others, &working_network());
            prop_assert!(connectivity.needs_force_to_remove() && !connectivity.can_suggest_removal());
            prop_assert_eq!(connectivity.reach, Reach { members: here + there, reached: here });
        }
    }
}
