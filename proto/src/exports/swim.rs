//! The stable items of `peerage-swim`.

/// Detects that this node itself is isolated when most other members stop responding at once.
pub mod isolation {
    pub use peerage_swim::isolation::{
        Connectivity, Isolation, Network, NetworkCard, RECONNECT_HINT, Reach,
    };

    #[doc(hidden)]
    pub use peerage_swim::isolation::{
        Connectivity as Sight, NetworkCard as Card, RECONNECT_HINT as MEET,
    };
}

/// The failure detector: tracks which members of the roster are alive.
pub mod liveness {
    pub use peerage_swim::liveness::{
        DATAGRAM_MAX, Evidence, Liveness, LivenessError, LivenessEvent, MemberStatus, Outputs,
        ProbeAttempts, RecoveryKind, State, StateReason,
    };

    #[doc(hidden)]
    pub use peerage_swim::liveness::{
        LivenessError as Refused, MemberStatus as Standing, ProbeAttempts as Tried,
        RecoveryKind as Return, StateReason as Why,
    };
}

/// The overlay network: chooses the *active view*, the members that a node stays connected to.
pub mod overlay {
    pub use peerage_swim::overlay::{
        ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN, ActiveView, BroadcastTree, CIRCLE_MAX, DIALLED_WITHIN,
        IDLE_TIMEOUT, OpenConnection, Overlay, OverlayGraph, Presence, Ring, RingIndex, Side,
        Upkeep, circle_bits, dials_first,
    };

    #[doc(hidden)]
    pub use peerage_swim::overlay::{
        ACTIVE_VIEW_MAX as KEPT_MAX, ACTIVE_VIEW_MIN as KEPT_MIN, ActiveView as Kept,
        IDLE_TIMEOUT as IDLE, OpenConnection as Held, RingIndex as Seat,
    };
}
