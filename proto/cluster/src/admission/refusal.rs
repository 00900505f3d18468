//! Reasons for rejecting a join, each with a machine-readable code and a hint for the operator.
use std::collections::BTreeSet;

use peerage_types::address::Address;
use peerage_types::skew::ClockOffset;
use serde::{Deserialize, Serialize};

/// The highest [`Refusal::weight`]. It marks a rejection that every member would repeat, so trying
/// another member is pointless.
const FINAL_WEIGHT: u8 = 9;

/// The reason why a join was rejected. Neither side has changed its state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The request cannot be decoded, or has a value that no valid request has.
    #[error("the request is malformed: {0}")]
    Malformed(String),
    /// The invitation's terms do not match the issuer's signature, or the joining node failed to
    /// prove that it knows the secret.
    #[error("the Join Information was altered, or its secret is wrong")]
    NotProven,
    /// The contacted member belongs to another cluster, or to none.
    #[error("wrong cluster: the Join Information is for {wanted}, but the node at its address {}", describe_other_cluster(.found.as_deref(), .ended.as_deref()))]
    WrongDataCenter {
        /// The cluster name in the invitation.
        wanted: String,
        /// The name of the contacted node's cluster, or `None` if that node is standalone.
        found: Option<String>,
        /// If the contacted node used to belong to the invitation's cluster: how that membership
        /// ended, such as `was removed from North by root on pve-1`. Older versions do not send
        /// this field.
        #[serde(default)]
        ended: Option<String>,
    },
    /// The node that issued the invitation is unknown to the contacted member, or is no longer a
    /// member.
    #[error("the Join Information was issued by {issuer}, which {}", if *.removed { "was removed from the cluster" } else { "is not a known member yet" })]
    Issuer {
        /// The issuer's name.
        issuer: String,
        /// Whether the issuer is a former member.
        removed: bool,
    },
    /// The node that issued the invitation had itself joined beyond an invitation's use limit. It
    /// cannot admit nodes until an operator accepts it.
    #[error(
        "the Join Information was issued by {issuer}, which joined after its own invitation was \
         used up, and cannot admit nodes until it is accepted"
    )]
    IssuerUnaccepted {
        /// The issuer's name.
        issuer: String,
    },
    /// The contacted member had itself joined beyond an invitation's use limit. It cannot admit
    /// nodes until an operator accepts it.
    #[error(
        "{member} joined after its own invitation was used up, and cannot admit nodes until it is \
         accepted"
    )]
    SeedUnaccepted {
        /// The name of the contacted member.
        member: String,
    },
    /// The invitation has expired.
    #[error("the Join Information expired {} ago", .ago)]
    Expired {
        /// How long ago the invitation expired, such as `2 h 5 min`.
        ago: String,
    },
    /// The invitation was revoked.
    #[error("the Join Information was revoked")]
    Revoked,
    /// The invitation has reached its use limit, counting admissions in progress.
    #[error("the Join Information is used up: its limit of {uses} has been reached")]
    UsedUp {
        /// The invitation's use limit.
        uses: u32,
    },
    /// The invitation is strict, meaning that its issuer must confirm each admission, and the
    /// issuer is unreachable.
    #[error(
        "the Join Information was created with --strict, and its issuer {issuer} is unreachable"
    )]
    IssuerSilent {
        /// The issuer's name.
        issuer: String,
    },
    /// Another member already has the requested node name.
    #[error("the name {name} is taken by {holder}")]
    NameTaken {
        /// The requested node name.
        name: String,
        /// The short ID of the member that has the name.
        holder: String,
    },
    /// The joiner asked to replace a member that is still online.
    #[error("{name} ({holder}) cannot be replaced: {why}, at {}", .addresses.join(", "))]
    NotGone {
        /// The requested node name.
        name: String,
        /// The short ID of the member that has the name.
        holder: String,
        /// A description of the status of the member that has the name.
        why: String,
        /// The addresses of the member that has the name.
        addresses: Vec<String>,
    },
    /// The joiner asked to replace a member that is offline but might return soon.
    #[error("{name} ({holder}) may still be online: {why}")]
    MaybeGone {
        /// The requested node name.
        name: String,
        /// The short ID of the member that has the name.
        holder: String,
        /// A description of the status of the member that has the name.
        why: String,
    },
    /// The name does not match the invitation's name pattern.
    #[error("the Join Information only allows node names that match {pattern}, not {name}")]
    NamePattern {
        /// The pattern.
        pattern: String,
        /// The requested node name.
        name: String,
    },
    /// The node name is invalid.
    #[error("{0}")]
    BadName(String),
    /// The clocks of the joining node and the contacted member differ too much.
    #[error("this node's clock is {} that of {member}", ClockOffset(*.ahead_ms))]
    ClockOff {
        /// How far the joiner's clock is ahead, in milliseconds.
        ahead_ms: i64,
        /// The name of the contacted member.
        member: String,
    },
    /// The contacted member knows that its own clock is wrong. It rejects writes until that is
    /// fixed, so it cannot admit nodes.
    #[error("the clock of {member} is {} the median of {peers} other nodes, so it admits no nodes \
         until its clock is corrected", ClockOffset(*.ahead_ms))]
    SeedClockOff {
        /// The name of the contacted member.
        member: String,
        /// How far that member's clock is ahead of the median of its peers, in milliseconds.
        ahead_ms: i64,
        /// Number of peers whose clocks were compared.
        peers: usize,
    },
    /// A member with the joiner's key is already online (duplicate identity).
    #[error("{name} has the same node.key and is online {place}: a disk or an image was cloned")]
    Copy {
        /// The name of the member that has the same key.
        name: String,
        /// Where that member is running, as a fragment for the error message.
        place: String,
    },
    /// The node with the joiner's key was removed from the cluster.
    #[error(
        "this node was removed from the cluster by {who} on {by}, and its key cannot join again"
    )]
    Removed {
        /// The member on which the removal was requested.
        by: String,
        /// The user who requested the removal.
        who: String,
    },
    /// The joiner and the member speak different versions of the protocol.
    #[error(
        "the versions are incompatible: this node speaks protocol {joiner}, {member} speaks {found}"
    )]
    Version {
        /// The version that the joiner speaks.
        joiner: u16,
        /// The name of the contacted member.
        member: String,
        /// The version that the member speaks.
        found: u16,
    },
    /// The joiner has this version, which is older than 0.4.
    #[error("this node runs version {0}, which is too old for the cluster")]
    UnsupportedVersion(String),
    /// The member could not dial the joiner back.
    #[error("{member} cannot reach this node at {}: {cause}", .addresses.join(", "))]
    Unreachable {
        /// The name of the member that tried to connect to the joining node.
        member: String,
        /// The addresses that the member tried.
        addresses: Vec<String>,
        /// Why no attempt succeeded.
        cause: String,
    },
    /// The contacted member cannot admit a node right now; the string says why.
    #[error("{0}")]
    Busy(String),
    /// A reason from a newer version that this version does not know, with the description that the
    /// rejecting member sent.
    #[error("{}", .0.message)]
    Other(RefusalFallback),
}

/// A description sent with every rejection, for joiners whose version does not know the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalFallback {
    /// The error message.
    #[serde(rename = "m")]
    message: String,
    /// The value of [`Refusal::hint`].
    #[serde(rename = "h")]
    hint: String,
    /// The value of [`Refusal::weight`].
    #[serde(rename = "w")]
    weight: u8,
    /// The value of [`Refusal::is_transient`].
    #[serde(rename = "p")]
    may_pass: bool,
}

impl Refusal {
    /// Returns whether another member might still admit the joining node. That is the case if the
    /// cause lies with the contacted member (the seed), or depends on its clock.
    pub fn is_seed_specific(&self) -> bool {
        self.weight() < FINAL_WEIGHT
    }

    /// Returns the priority of this rejection. If several members reject a join, the operator sees
    /// the rejection with the highest weight. One that is specific to the contacted member ranks
    /// below one that every member would repeat.
    pub fn weight(&self) -> u8 {
        match self {
            Self::WrongDataCenter { .. } => 0,
            Self::Busy(_) => 1,
            Self::SeedClockOff { .. } | Self::SeedUnaccepted { .. } => 2,
            // Not final, because another member might already know that the issuer was admitted or
            // accepted.
            Self::Issuer { removed: false, .. } | Self::IssuerUnaccepted { .. } => 3,
            Self::IssuerSilent { .. } => 4,
            Self::ClockOff { .. } => 5,
            // Ranks above `ClockOff`, because this member's clock has already been found to agree
            // with the joiner's.
            Self::Expired { .. } => 6,
            Self::MaybeGone { .. } => 7,
            Self::Issuer { removed: true, .. } => 8,
            Self::Other(fallback) => fallback.weight.min(FINAL_WEIGHT),
            _ => FINAL_WEIGHT,
        }
    }

    /// Returns whether the same request could succeed later without any action on the joining host.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Busy(_)
            | Self::IssuerSilent { .. }
            | Self::Issuer { removed: false, .. }
            | Self::IssuerUnaccepted { .. }
            | Self::SeedUnaccepted { .. }
            | Self::ClockOff { .. }
            | Self::SeedClockOff { .. }
            | Self::Unreachable { .. }
            | Self::MaybeGone { .. } => true,
            Self::Other(fallback) => fallback.may_pass,
            _ => false,
        }
    }

    /// Returns the machine-readable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "malformed",
            Self::NotProven => "not_proven",
            Self::WrongDataCenter { .. } => "wrong_datacenter",
            Self::Issuer { .. } => "issuer",
            Self::IssuerUnaccepted { .. } => "issuer_unaccepted",
            Self::SeedUnaccepted { .. } => "seed_unaccepted",
            Self::Expired { .. } => "expired",
            Self::Revoked => "revoked",
            Self::UsedUp { .. } => "used_up",
            Self::IssuerSilent { .. } => "issuer_silent",
            Self::NameTaken { .. } => "name_taken",
            Self::NotGone { .. } => "not_gone",
            Self::MaybeGone { .. } => "maybe_gone",
            Self::NamePattern { .. } => "name_pattern",
            Self::BadName(_) => "bad_name",
            Self::ClockOff { .. } => "clock_off",
            Self::SeedClockOff { .. } => "seed_clock_off",
            Self::Copy { .. } => "copy",
            Self::Removed { .. } => "removed",
            Self::Version { .. } | Self::UnsupportedVersion(_) => "version",
            Self::Unreachable { .. } => "unreachable",
            Self::Busy(_) => "busy",
            Self::Other(_) => "other",
        }
    }

    /// Returns a hint on what the operator can do.
    pub fn hint(&self) -> String {
        match self {
            Self::Malformed(_) | Self::Version { .. } | Self::UnsupportedVersion(_) => {
                "upgrade the older of the two nodes, then join again with the same Join \
                 Information".into()
            }
            Self::NotProven => "copy the complete Join Information again from `peerage invite`".into(),
            Self::WrongDataCenter { .. } => {
                "create the Join Information on a node of the intended cluster: `peerage invite`"
                    .into()
            }
            Self::Issuer { removed: false, .. } => {
                "try again in a moment, or run `peerage invite` on another node"
                    .into()
            }
            Self::Issuer { .. } | Self::Expired { .. } | Self::Revoked | Self::UsedUp { .. } => {
                "run `peerage invite` on any member to get new Join Information".into()
            }
            Self::IssuerUnaccepted { issuer: name } | Self::SeedUnaccepted { member: name } => {
                format!(
                    "to keep {name}, run `peerage node accept {name}` on another member and \
                     join again; or run `peerage invite` on another member"
                )
            }
            Self::IssuerSilent { issuer } => {
                format!("bring {issuer} back online, or create an invitation without --strict on \
                     another node")
            }
            Self::MaybeGone { name, .. } => {
                format!(
                    "if that node is permanently gone, run `peerage node remove {name}` on a member \
                     and join again; or join under another name"
                )
            }
            Self::NotGone { .. } => {
                "only an offline node can be replaced: run `peerage leave` on it, or `peerage \
                 node remove` on another member, and join again; or join under another name"
                    .into()
            }
            Self::NameTaken { .. } => {
                "choose another name: `peerage join --name NAME ...`; if this is the same host \
                 reinstalled and the old node is offline, use `peerage join --replace ...`; the \
                 Join Information is still valid"
                    .into()
            }
            Self::NamePattern { .. } | Self::BadName(_) => {
                "choose another name: `peerage join --name NAME ...`; the Join Information is \
                 still valid".into()
            }
            Self::ClockOff { member, .. } => format!(
                "correct the clock of this node or of {member} (timedatectl set-ntp true), then \
                 join again with the same Join Information"
            ),
            Self::SeedClockOff { member, .. } => format!(
                "set the clock of {member} (timedatectl set-ntp true) and join again, or run \
                 `peerage invite` on another node"
            ),
            Self::Copy { .. } => {
                "if this host is the clone, run `peerage reset --identity` and join again; if \
                 this host should stay, stop the other one permanently, reset the identity here, \
                 and take over the name with `peerage join --replace`"
                    .into()
            }
            Self::Removed { .. } => {
                "to join again, give this host a new identity: `peerage reset --identity`; then use \
                 new Join Information"
                    .into()
            }
            Self::Unreachable { member, addresses, .. } => unreachable_hint(member, addresses),
            Self::Busy(_) => "paste the same string again".into(),
            Self::Other(fallback) => fallback.hint.clone(),
        }
    }
}

/// Returns the hint for a joiner that `member` could not reach at `addresses`.
fn unreachable_hint(member: &str, addresses: &[String]) -> String {
    let mut names: Vec<_> = addresses.iter().map(String::as_str).collect();
    names.retain(|address| matches!(address.parse(), Ok(Address::Name { .. })));
    let resolve = if names.is_empty() {
        String::new()
    } else {
        format!(
            "check that {member} can resolve this host's name (DNS, or its /etc/hosts): {}; ",
            names.join(", ")
        )
    };
    let ports: BTreeSet<_> =
        addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.1)).collect();
    let ports = Vec::from_iter(ports).join(", ");
    format!(
        "{resolve}open UDP port {ports} on this host (nft add rule inet filter input \
         udp dport {{ {ports} }} accept), or set its reachable address with \
         --advertise ADDR:PORT; then join again"
    )
}

/// Wire format of a rejection: the separately encoded reason, plus a fallback description.
pub(super) mod wire_format {
    use peerage_types::codec;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use serde_bytes::ByteBuf;

    use super::{Refusal, RefusalFallback};

    #[derive(Serialize, Deserialize)]
    struct EncodedRefusal {
        #[serde(rename = "c")]
        cause: ByteBuf,
        #[serde(rename = "t")]
        fallback: RefusalFallback,
    }

    pub(in crate::admission) fn serialize<S: Serializer>(
        refusal: &Refusal,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let fallback = RefusalFallback {
            message: refusal.to_string(),
            hint: refusal.hint(),
            weight: refusal.weight(),
            may_pass: refusal.is_transient(),
        };
        EncodedRefusal { cause: codec::encode(refusal).into(), fallback }.serialize(serializer)
    }

    pub(in crate::admission) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Refusal, D::Error> {
        let EncodedRefusal { cause, fallback } = EncodedRefusal::deserialize(deserializer)?;
        Ok(codec::decode(&cause, cause.len()).unwrap_or(Refusal::Other(fallback)))
    }
}

/// Describes the cluster membership of a contacted node that is not in the invitation's cluster,
/// for an error message.
fn describe_other_cluster(found: Option<&str>, ended: Option<&str>) -> String {
    match (ended, found) {
        (Some(ended), None) => format!("{ended}, and is now standalone"),
        (Some(ended), Some(name)) => format!("{ended}, and belongs to {name} now"),
        (None, Some(name)) => format!("belongs to {name}"),
        (None, None) => "is not in a cluster".to_owned(),
    }
}
