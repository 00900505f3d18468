//! Imports the public paths of release a154ff7, so that removing one fails the build. Those that no
//! longer exist are listed in `docs/compatibility.md`.

#![allow(deprecated, unused_imports)]

use peerage::admission::{
    AdmissionError as _, Admitter as _, Pending as _, Presence as _, Surroundings as _,
    answer as _, binding as _, refuse_as_standalone as _,
};
use peerage::api::{Agent as _, Answer as _, Items as _, admit as _};
use peerage::cli::config::{ConfigCommand as _, Setting as _, show as _};
use peerage::cli::{
    AgentArgs as _, Client as _, Command as _, CommandLine as _, Console as _, DemoArgs as _,
    Stop as _, Terminal as _, reset_stopped as _, run as _, show_way_in as _,
};
use peerage::clock::{Clock as _, rfc3339 as _};
use peerage::config::{
    Config as _, ConfigError as _, Environment as _, FILE as _, Flags as _, JoinSource as _,
    Listen as _, SOCKET as _, Shown as _, client_socket as _, host_name as _,
};
use peerage::daemon::{
    Ground as _, assemble as _, become_owner as _, reset_identity as _, run as _,
};
use peerage::demo::{Options as _, run as _};
use peerage::events::{Feed as _, Numbered as _};
use peerage::gate::NodeGate as _;
use peerage::happening::{Happening as _, reason as _};
use peerage::http::{BindError as _, Socket as _, router as _, serve as _};
use peerage::joining::{Admission as _, Dialler as _, JoinError as _, Joiner as _};
use peerage::links::{
    HostAddress as _, LinksError as _, LinksHandle as _, META_LINKS as _, Origin as _,
    OwnLink as _, OwnLinks as _, Wishes as _, host_addresses as _,
};
use peerage::liveness::{
    Datagrams as _, Heard as _, INBOX_LEN as _, LivenessHandle as _, Standings as _,
};
use peerage::log::{begin as _, last_words as _, to_journal as _};
use peerage::machine::machine as _;
use peerage::membership::{
    Contested as _, End as _, Grounds as _, Inbound as _, Lent as _, Membership as _, Opening as _,
    Parts as _,
};
use peerage::mesh::{
    Addresses as _, AskError as _, Bind as _, Datagram as _, DialError as _, DisconnectReason as _,
    Event as _, Frame as _, FrameError as _, Gate as _, IDLE_TIMEOUT as _, IncomingJoin as _,
    Mesh as _, Message as _, OUTBOX_BYTES_MAX as _, Path as _, PeerStatus as _, QuicRuntime as _,
    Refusals as _, Router as _, Session as _, Totals as _, Underlay as _, Verdict as _,
    joining_binding as _, read_frame as _, write_answer as _, write_frame as _,
};
use peerage::node::{
    Farewell as _, KeyPlace as _, Node as _, NodeError as _, NodeParts as _, Notice as _,
    Renewed as _, TWIN_HINT as _, reset_stopped as _,
};
use peerage::past::Past as _;
use peerage::receipts::{Expected as _, Receipts as _};
use peerage::replica::{
    Acknowledged as _, Disk as _, Outlet as _, Progress as _, ReplicaHandle as _, ReplicaTask as _,
    WriteFailure as _,
};
use peerage::seed::serve_joiners as _;
use peerage::store::{
    BACKUPS_MAX as _, Damage as _, Disk as _, DiskOwner as _, Failure as _, Folder as _,
    GROUP_BYTES_MAX as _, Image as _, Journal as _, META_NAME_BYTES_MAX as _, MemoryDisk as _,
    Report as _, Store as _, StoreError as _, VALUE_BYTES_MAX as _, Write as _,
};
use peerage::sync::{
    Outbox as _, Pusher as _, SessionReport as _, SyncError as _, session as _, take_push as _,
};
use peerage::timekeeping::{CLOCK_HINT as _, ClockStanding as _, member_warning as _};
use peerage::unattended::join as _;
use peerage::vitals::circle::{CIRCLE_MAX as _, pause as _};
use peerage::vitals::host::{Look as _, SAMPLE_EVERY as _, Sample as _, tell_samples as _};
use peerage::vitals::{
    AllVitals as _, INBOX_LEN as _, MESSAGE_MAX as _, Messages as _, Received as _, Vital as _,
    VitalsHandle as _,
};
use peerage_proto::access::{Caller as _, Policy as _, decide as _};
use peerage_proto::admission::exchange::{
    JoinerFrame as _, LISTED_MAX as _, MemberFrame as _, UsesAnswer as _, UsesQuestion as _,
};
use peerage_proto::admission::invitation::{
    Invitation as _, JoinInformation as _, SEEDS_MAX as _, Secret as _, Seed as _,
    TERMS_BYTES_MAX as _, Terms as _, TokenError as _,
};
use peerage_proto::admission::refusal::Refusal as _;
use peerage_proto::admission::verdict::{
    Binding as _, CLOCK_SKEW_MAX as _, JoinRequest as _, Judge as _, Judged as _,
    REQUEST_BYTES_MAX as _, judge as _, prove as _, uses_left as _,
};
use peerage_proto::api::error::{ApiError as _, ErrorCode as _, Exit as _};
use peerage_proto::api::events::{
    Event as _, FollowEvents as _, WatchSettings as _, WatchedChange as _,
};
use peerage_proto::api::invites::{
    CreateInvite as _, CreatedInvite as _, Inspect as _, Inspection as _, Invite as _,
    ListInvites as _, RevokeInvite as _, Seed as _,
};
use peerage_proto::api::links::{
    GetLinks as _, GetNodeLinks as _, LinkWish as _, Links as _, OwnLink as _, PeerLinks as _,
    ResetLinks as _, SetLinks as _,
};
use peerage_proto::api::members::{
    Lag as _, ListLag as _, ListMembers as _, Member as _, RemoveMember as _, Removed as _,
    RenameMember as _, Renamed as _,
};
use peerage_proto::api::node::{
    ClockStatus as _, Create as _, Created as _, Departure as _, GetStatus as _,
    IdentityReset as _, Join as _, Joined as _, Leave as _, MemberCounts as _, Node as _,
    Notice as _, ResetIdentity as _, SettingsSummary as _, Status as _, Traffic as _,
};
use peerage_proto::api::settings::{
    Conflict as _, Document as _, Edit as _, FieldMeta as _, Fields as _, GetDocument as _,
    GetHistory as _, HistoryEntry as _, ListConflicts as _, ListDocuments as _, LosingEdit as _,
    RemoveDocument as _, Revert as _, SetFields as _, StampedDocument as _, WriteOutcome as _,
    WrittenChange as _,
};
use peerage_proto::api::span::{Span as _, SpanError as _};
use peerage_proto::api::wait::{Wait as _, WaitError as _, WaitOutcome as _};
use peerage_proto::api::{
    ApiError as _, ErrorCode as _, Exit as _, IF_MATCH as _, LAST_EVENT_ID as _, Method as _,
    Named as _, Operation as _, ROOT as _, Span as _, Wait as _, WaitOutcome as _,
};
use peerage_proto::codec::{
    DecodeError as _, JSON_DEPTH_MAX as _, decode as _, encode as _, json_depth as _,
};
use peerage_proto::id::{DataCenterId as _, IdError as _, InviteId as _, NodeId as _};
use peerage_proto::identity::{BadSignature as _, Domain as _, Keypair as _, SIGNATURE_LEN as _};
use peerage_proto::links::{
    ADDRESSES_MAX as _, HOLD_MAX as _, HOLD_MIN as _, LINK_NAME_BYTES_MAX as _, Link as _,
    LinkError as _, Place as _, Priority as _, Steadiness as _, best_of as _, canonical as _,
    in_order as _, is_reserved as _,
};
use peerage_proto::liveness::{
    DATAGRAM_MAX as _, Evidence as _, Liveness as _, LivenessEvent as _, Outputs as _,
    Refused as _, Return as _, Standing as _, State as _, Tried as _, Why as _,
};
use peerage_proto::replica::change::{
    Actor as _, CHANGE_BYTES_MAX as _, Change as _, ChangeError as _, SignedChange as _, Stamp as _,
};
use peerage_proto::replica::document::{Conflict as _, Document as _, Side as _};
use peerage_proto::replica::path::{
    FIELD_BYTES_MAX as _, Field as _, NameError as _, PATH_BYTES_MAX as _, Path as _,
};
use peerage_proto::replica::sync::{
    FANOUT as _, FRAME_BYTES_MAX as _, PushFrame as _, SyncFrame as _, chunks as _, targets as _,
    verified as _,
};
use peerage_proto::replica::vector::{Dot as _, Vector as _, Writer as _};
use peerage_proto::replica::{
    Actor as _, Change as _, ChangeError as _, Commit as _, Conflict as _, DOCUMENT_BYTES_MAX as _,
    Document as _, Dot as _, Edit as _, FIELDS_MAX as _, Field as _, Limits as _, NameError as _,
    Outputs as _, Path as _, Replica as _, Side as _, SignedChange as _, Stamp as _, StoreOp as _,
    Vector as _, WriteError as _, Writer as _, Written as _,
};
use peerage_proto::roster::{
    ADDRESSES_MAX as _, DATACENTER_NAME_CHARS_MAX as _, Ending as _, InviteRecord as _,
    Member as _, NODE_NAME_BYTES_MAX as _, NameError as _, NodeName as _, ResolveError as _,
    Roster as _, RosterEvent as _, Standing as _, admission_chain as _, admissions_by as _,
    datacenter_name as _, datacenter_path as _, ending_of as _, invite_path as _, member_path as _,
};
use peerage_proto::skew::{
    ClockOff as _, Estimate as _, Level as _, MEASURED_FOR as _, Off as _, REFUSE_AT as _,
    REFUSE_BELOW as _, Skew as _, WARN_AT as _, WARN_BELOW as _,
};
use peerage_proto::time::{DRIFT_MAX as _, Hlc as _, HybridClock as _, Now as _};
use peerage_proto::vitals::{FACT_LEN_MAX as _, FACTS_MAX as _, Vitals as _};
use peerage_proto::wire::{
    ALPN_JOIN as _, ALPN_MEMBER as _, Answer as _, ClockReading as _, DETOUR_PACKET_BYTES_MAX as _,
    DIGEST_BYTES_MAX as _, Detour as _, HELLO_BYTES_MAX as _, Hello as _, MACHINE_BYTES_MAX as _,
    MESSAGE_BYTES_MAX as _, NAME_BYTES_MAX as _, Refusal as _, Start as _, StreamKind as _,
    WIRE_VERSION as _, WIRE_VERSION_OLDEST as _, cut as _,
};
