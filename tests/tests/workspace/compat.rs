//! Imports every public path of release 7aa0ab4, so that removing one fails the build.

#![allow(deprecated, unused_imports)]

use peerage::access::{
    Asking as _, HostUser as _, LINK_LASTS as _, NotSignedIn as _, Recognised as _, Rights as _,
    Seen as _, SignIn as _, SignedIn as _, Stranger as _, Visitor as _,
};
use peerage::acme::{
    AccountKey as _, AcmeError as _, Authorization as _, Binding as _, Client as _, Directory as _,
    Meta as _, Offer as _, Order as _, Problem as _, Status as _,
};
use peerage::admission::join::{
    Admission as _, Dialler as _, JoinError as _, Joiner as _, NotDialled as _,
};
use peerage::admission::past::Past as _;
use peerage::admission::steps::{OnTheWay as _, Step as _, Steps as _};
use peerage::admission::{
    AdmissionError as _, Admitter as _, Pending as _, Presence as _, Refusals as _,
    Surroundings as _, answer as _, binding as _, refuse_as_standalone as _,
};
use peerage::api::{
    Agent as _, Answer as _, Calls as _, Due as _, End as _, Figures as _, FileSent as _,
    Form as _, Happening as _, Items as _, List as _, News as _, OtherNode as _, Reply as _,
    Serve as _, Sight as _, Step as _, Target as _, Unready as _, WebStanding as _, admit as _,
    admit_operation as _, ask_kept as _, look_at_kept as _, not_read as _, not_turned as _,
};
use peerage::apply::{
    ConsumerCounts as _, Counts as _, Meter as _, NotifyCounts as _, Programs as _, RENDER as _,
    render_here as _,
};
use peerage::backup::{Anew as _, Backup as _, BackupError as _, Unreadable as _};
use peerage::certs::ca::Root as _;
use peerage::certs::x509::{
    Chain as _, certificates as _, fingerprint as _, generate as _, key_id as _, leaf as _,
};
use peerage::certs::{
    CertificateError as _, Certs as _, Current as _, META_WEB as _, Office as _, Pair as _,
    Source as _, Unsettled as _, Vault as _, WebCertificate as _,
};
use peerage::challenges::{Claim as _, Proof as _, Prover as _};
use peerage::cli::config::{ConfigCommand as _, Setting as _, show as _};
use peerage::cli::{
    AgentArgs as _, Backups as _, Client as _, Command as _, CommandLine as _, Console as _,
    DemoArgs as _, GuideArgs as _, HandsArgs as _, RestoreArgs as _, Stop as _, Terminal as _,
    answer_shell as _, confirm_return as _, reset_stopped as _, run as _, show_return as _,
    show_way_in as _,
};
use peerage::daemon::again::{
    ON_STDIN as _, again as _, again_with as _, token_on_stdin as _, with_token as _,
};
use peerage::daemon::signals::{Reload as _, Signals as _};
use peerage::daemon::{
    Assembled as _, BACKUPS as _, Ground as _, assemble as _, become_owner as _,
    become_owner_with as _, bring_back as _, reset_identity as _, run as _,
};
use peerage::demo::{Options as _, run as _};
use peerage::door::gate::NodeGate as _;
use peerage::door::seed::serve_joiners as _;
use peerage::door::unattended::join as _;
use peerage::engines::{
    Neighbours as _, Places as _, Site as _, Trouble as _, Usage as _, find as _, network_of as _,
    own_macs as _, power as _, running_by_groups as _, unit_exists as _, usage_of as _, watch as _,
};
use peerage::feed::{
    Feed as _, Following as _, Happening as _, Held as _, LAZY_BYTES_MAX as _, Next as _,
    NoPlace as _, Numbered as _, reason as _,
};
use peerage::guests::{
    Drain as _, Drains as _, Guests as _, Power as _, PowerCounts as _, Seen as _, Wish as _,
};
use peerage::guide::{TOPICS as _, Topic as _};
use peerage::hands::{
    FILE as _, Hands as _, Options as _, PROBE as _, Reports as _, probe_here as _, serve as _,
};
use peerage::host::clock::{Clock as _, rfc3339 as _};
use peerage::host::config::{
    Config as _, ConfigError as _, Environment as _, FILE as _, FLAGS as _, Flags as _,
    JoinSource as _, Listen as _, MirrorConfig as _, SOCKET as _, Shown as _, WebConfig as _,
    WebListen as _, client_socket as _, host_name as _,
};
use peerage::host::links::{
    HostAddress as _, LinksError as _, LinksHandle as _, META_LINKS as _, NetworkLook as _,
    Origin as _, OwnLink as _, OwnLinks as _, Wishes as _, default_route_addresses as _,
    host_addresses as _, host_network as _, warn_of_names as _,
};
use peerage::host::log::{
    Filter as _, FilterError as _, begin as _, last_words as _, to_journal as _,
};
use peerage::host::machine::machine as _;
use peerage::http::{
    BindError as _, Socket as _, Web as _, bind_web as _, guarded as _, router as _, serve as _,
    serve_calls as _, serve_web as _,
};
use peerage::membership::liveness::{
    Datagrams as _, Heard as _, INBOX_LEN as _, LivenessHandle as _, Standings as _,
};
use peerage::membership::timekeeping::{CLOCK_HINT as _, ClockStanding as _, member_warning as _};
use peerage::membership::vitals::circle::{CIRCLE_MAX as _, pause as _};
use peerage::membership::vitals::host::{
    Look as _, SAMPLE_EVERY as _, Sample as _, tell_samples as _,
};
use peerage::membership::vitals::{
    AllVitals as _, INBOX_LEN as _, Messages as _, Received as _, Vital as _, VitalsHandle as _,
};
use peerage::membership::{
    Calling as _, Chronicle as _, Contested as _, End as _, Forgetting as _, Grounds as _,
    Horizon as _, Inbound as _, Lagging as _, Lent as _, Members as _, Membership as _,
    Objections as _, Opening as _, Parts as _, Sessions as _, asked_out as _, name_clash as _,
    stalled as _,
};
use peerage::mesh::{
    Addresses as _, AskError as _, Bind as _, Closed as _, Datagram as _, DialError as _,
    DisconnectReason as _, Event as _, Frame as _, FrameError as _, Gate as _, IDLE_TIMEOUT as _,
    IncomingJoin as _, JoinDoor as _, Mesh as _, Message as _, OUTBOX_BYTES_MAX as _, Path as _,
    PeerStatus as _, Places as _, QuicRuntime as _, Refusals as _, Router as _, Session as _,
    Shares as _, Totals as _, Underlay as _, Verdict as _, joining_binding as _, narrowness as _,
    read_frame as _, too_narrow as _, write_answer as _, write_frame as _,
};
use peerage::monitoring::{METRICS as _, Metric as _, MetricKind as _, meter as _, routes as _};
use peerage::node::{
    CheckJoin as _, Farewell as _, KeyPlace as _, META_BOOT as _, META_PORT as _, MeetError as _,
    Meeting as _, NAMELESS_HINT as _, Node as _, NodeError as _, NodeParts as _, Notice as _,
    OwnName as _, Refounded as _, Renewed as _, Returned as _, TWIN_HINT as _, mend as _,
    reset_stopped as _, return_stopped as _,
};
use peerage::notices::{Notices as _, watch_descriptors as _, watch_disk as _};
use peerage::outside::{Http as _, Outside as _, Session as _, compose as _};
use peerage::repeats::Lines as _;
use peerage::replica::receipts::{Expected as _, Receipts as _};
use peerage::replica::sync::{
    Outbox as _, Pusher as _, SessionReport as _, SyncError as _, session as _, take_push as _,
};
use peerage::replica::{
    Acknowledged as _, Closed as _, Disk as _, Edits as _, Outlet as _, Progress as _,
    ReplicaHandle as _, ReplicaTask as _, Untransacted as _, View as _, Views as _,
    WriteFailure as _,
};
use peerage::resolver::{Found as _, Looking as _, Lookup as _, Resolver as _, Unresolved as _};
use peerage::store::{
    About as _, BACKUPS_MAX as _, Backup as _, Damage as _, Disk as _, DiskOwner as _,
    Failure as _, Folder as _, GROUP_BYTES_MAX as _, Health as _, Home as _, Image as _,
    Journal as _, Label as _, META_NAME_BYTES_MAX as _, MemoryDisk as _, NewKey as _, Report as _,
    SetAside as _, Store as _, StoreError as _, Trace as _, Unreadable as _, VALUE_BYTES_MAX as _,
    Write as _, forget_received as _, keep_received as _, receive as _, received as _,
    strip_received as _,
};
use peerage::web::pages as _;
use peerage_proto::access::{
    ACCESS_NAME_CHARS_MAX as _, Access as _, Account as _, Anew as _, ApiToken as _, Area as _,
    Asker as _, Attempt as _, Attempts as _, BadName as _, Bearer as _, BuiltIn as _,
    CODE_KEY_BYTES as _, COMMENT_CHARS_MAX as _, COOKIE_NAME as _, CallHead as _, Caller as _,
    Cause as _, CodeKey as _, Codes as _, Decision as _, Deed as _, Forwarded as _, Grant as _,
    Grantee as _, Ground as _, Group as _, Groups as _, Host as _, IDLE_MAX as _, LASTS_MAX as _,
    Local as _, NESTING_MAX as _, Name as _, NoVerb as _, OwnRole as _, PASSWORD_CHARS_MAX as _,
    PASSWORD_CHARS_MIN as _, Place as _, PlaceError as _, Policy as _, Process as _, Proof as _,
    REASON_CHARS_MAX as _, RECOVERY_BYTES as _, RECOVERY_CODES as _, Rank as _, Refusal as _,
    Resource as _, Right as _, RoleRef as _, SCOPES_MAX as _, Scope as _, ShownCode as _,
    Subject as _, TOKEN_PREFIX as _, Ticket as _, TicketError as _, Times as _, Token as _,
    TokenError as _, TooMany as _, Touch as _, USE_TOLD_EVERY_MS as _, User as _, Verb as _,
    Verbs as _, Weak as _, Wish as _, access_name as _, check_password as _, decide as _,
    holds_everywhere as _, is_recovery_code as _, recovery_code as _, same_name as _,
};
use peerage_proto::address::{
    Address as _, AddressError as _, HOST_NAME_BYTES_MAX as _, Host as _, HostName as _,
    HostNameError as _, bracketed as _, known as _,
};
use peerage_proto::admission::check::Check as _;
use peerage_proto::admission::exchange::{
    JoinerFrame as _, LISTED_MAX as _, MemberFrame as _, UsesAnswer as _, UsesQuestion as _,
    wait_for_joiners as _,
};
use peerage_proto::admission::refusal::{Refusal as _, Told as _};
use peerage_proto::admission::verdict::{
    Binding as _, CLOCK_SKEW_MAX as _, JoinRequest as _, Judge as _, Judged as _,
    REQUEST_BYTES_MAX as _, judge as _, prove as _, uses_left as _,
};
use peerage_proto::allowance::{Allowance as _, Bucket as _};
use peerage_proto::api::access::{
    AddGrant as _, AddGroup as _, AddRole as _, AddUser as _, CanUser as _, CodesOfUser as _,
    CreateToken as _, CreatedToken as _, EndSession as _, GetSelf as _, Gone as _, Grant as _,
    Group as _, Held as _, LinkMade as _, ListGrants as _, ListGroups as _, ListRoles as _,
    ListSessions as _, ListTokens as _, ListUsers as _, MakeLink as _, Myself as _,
    RemoveGrant as _, RemoveGroup as _, RemoveRole as _, RemoveUser as _, RevokeToken as _,
    Role as _, Session as _, SetCodes as _, SetGroup as _, SetPassword as _, SetRole as _,
    SetUser as _, SignOut as _, SignedOut as _, Token as _, User as _, Verdict as _,
};
use peerage_proto::api::apply::{
    APPLY_BYTES_MAX as _, Applied as _, ApplyDocuments as _, PlannedChange as _,
};
use peerage_proto::api::backup::{
    BackupContents as _, BackupSent as _, BroughtBack as _, MakeBackup as _, PART_BYTES_MAX as _,
    Restore as _, Restored as _, SendBackup as _,
};
use peerage_proto::api::certs::{
    AccountState as _, AcmeAccount as _, AcmePlugin as _, AddAccount as _, CA_PATIENCE as _,
    Ca as _, CaRoot as _, Cert as _, CertInstance as _, CertState as _, Cost as _,
    DIRECTORIES as _, DeactivateAccount as _, Deployment as _, Dropped as _, Finding as _,
    GetAccount as _, GetCa as _, GetCert as _, ImportCert as _, InitCa as _, Leaf as _, Limit as _,
    ListAccounts as _, ListCerts as _, ListPlugins as _, OrderCert as _, Plan as _, PlanCert as _,
    PluginTest as _, RemoveAccount as _, RemoveCert as _, RemovePlugin as _, RevocationReason as _,
    RevokeCert as _, RolloverAccount as _, RotateCa as _, SetCert as _, SetPlugin as _, Step as _,
    TestPlugin as _, UpdateAccount as _,
};
use peerage_proto::api::deeds::{
    Deed as _, DeedKind as _, DocumentBack as _, ListDeeds as _, LostField as _, RevertDeeds as _,
    TakenBack as _,
};
use peerage_proto::api::description::{Description as _, Descriptions as _, Field as _};
use peerage_proto::api::effects::{
    Effect as _, ListEffects as _, TestTarget as _, Tested as _, Use as _,
};
use peerage_proto::api::error::{ApiError as _, ErrorCode as _, Exit as _};
use peerage_proto::api::events::{
    Event as _, FollowEvents as _, Gap as _, HEARTBEAT as _, Told as _, WatchSettings as _,
    WatchedChange as _,
};
use peerage_proto::api::going_back::{
    RevertSettings as _, Verified as _, VerifyHistory as _, WentBack as _, WrongChange as _,
};
use peerage_proto::api::guests::{
    Action as _, Branch as _, DrainNode as _, DrainReport as _, DrainStep as _, Engine as _,
    EngineStatus as _, GetGuest as _, GetTree as _, Guest as _, GuestChange as _, GuestDetail as _,
    GuestName as _, Health as _, Holder as _, Host as _, Kind as _, ListGuests as _,
    Maintenance as _, Manager as _, ManagerKind as _, Moment as _, Need as _, Phase as _,
    PowerGuest as _, Powered as _, ResumeNode as _, Sample as _, State as _, StepOutcome as _,
    Summary as _, TagGuest as _, TagNode as _, Tagged as _, WatchGuests as _, WhoHas as _,
};
use peerage_proto::api::invites::{
    CreateInvite as _, CreatedInvite as _, Inspect as _, Inspection as _, Invite as _,
    ListInvites as _, Progress as _, RevokeInvite as _, Seed as _, Uses as _, UsesError as _,
    progress as _,
};
use peerage_proto::api::links::{
    ConfirmLinks as _, GetLinks as _, GetNodeLinks as _, LinkWish as _, Links as _, ListReach as _,
    OwnLink as _, PeerLinks as _, Reach as _, Reached as _, ResetLinks as _, SetLinks as _,
};
use peerage_proto::api::members::{
    AcceptMember as _, Accepted as _, Lag as _, ListLag as _, ListMembers as _, Member as _,
    MemberState as _, RemoveMember as _, Removed as _, RenameMember as _, Renamed as _,
};
use peerage_proto::api::node::{
    CheckJoin as _, ClockStatus as _, Create as _, Created as _, Departure as _, GetStatus as _,
    IdentityReset as _, Join as _, JoinCheck as _, JoinChecks as _, JoinStep as _, Joined as _,
    Leave as _, Meet as _, MemberCounts as _, Met as _, Missed as _, Node as _, Notice as _,
    RenameDataCenter as _, RenamedDataCenter as _, ResetIdentity as _, SettingsSummary as _,
    Status as _, Traffic as _, Web as _,
};
use peerage_proto::api::openapi::{OPENAPI as _, document as _};
use peerage_proto::api::schema::{
    FieldInfo as _, ListSections as _, SectionInfo as _, TypeInfo as _, sections_help as _,
};
use peerage_proto::api::secrets::{ExposedSecret as _, ListExposed as _, OF_USERS as _};
use peerage_proto::api::settings::{
    CompactSettings as _, Compacted as _, Conflict as _, Document as _, Edit as _, FieldMeta as _,
    Fields as _, GetDocument as _, GetHistory as _, HistoryEntry as _, ListConflicts as _,
    ListDocuments as _, LosingEdit as _, RemoveDocument as _, Revert as _, Room as _,
    SetFields as _, SettleConflict as _, StampedDocument as _, WriteOutcome as _,
    WrittenChange as _,
};
use peerage_proto::api::since::{Since as _, SinceError as _};
use peerage_proto::api::span::{Span as _, SpanError as _};
use peerage_proto::api::target::{Key as _, Subject as _, Target as _};
use peerage_proto::api::text::{
    NotText as _, decoded as _, one_word as _, says_nothing as _, url_decoded as _,
    url_encoded as _, without_comments as _, without_mark as _,
};
use peerage_proto::api::trial::{ConfirmTrial as _, Tried as _};
use peerage_proto::api::values::{
    Altered as _, SentError as _, TypedError as _, altered as _, sent as _, typed as _,
};
use peerage_proto::api::wait::{Wait as _, WaitError as _, WaitOutcome as _};
use peerage_proto::api::{
    ApiError as _, BODY_BYTES_MAX as _, Ends as _, ErrorCode as _, Exit as _, HowLong as _,
    IF_MATCH as _, Item as _, Kind as _, LAST_EVENT_ID as _, LOOKING_MAX as _, Large as _,
    Listed as _, Method as _, Named as _, Operation as _, Outline as _, Output as _, Part as _,
    Place as _, ROOT as _, Raw as _, SOCKET_PATH_BYTES_MAX as _, Shape as _, Since as _, Span as _,
    Streamed as _, WAIT_DEFAULT as _, WRITING_MAX as _, Wait as _, WaitOutcome as _, Whole as _,
    composed as _, is_sealed as _, operations as _,
};
use peerage_proto::backoff::Backoff as _;
use peerage_proto::bulk::{LARGE_BYTES as _, Trials as _, Wait as _, Watch as _};
use peerage_proto::certs::challenge::{
    Claim as _, FINDINGS_MAX as _, NAMES_MAX as _, Question as _, Reply as _, Sighting as _,
    WELL_KNOWN as _, findings as _, is_token as _, key_authorization as _, txt_value as _,
};
use peerage_proto::certs::{
    ACCOUNTS as _, AUTHORITY as _, Account as _, Authority as _, Bucket as _, CERTS as _, Caa as _,
    Case as _, Catalog as _, Challenge as _, Cost as _, DIRECTORIES as _, Deployed as _, Duty as _,
    Entry as _, Errand as _, Files as _, Finding as _, Fleet as _, Hold as _, Holds as _,
    Issued as _, Issuer as _, Key as _, KeyType as _, Leaf as _, Limit as _, Limits as _,
    Material as _, Method as _, Order as _, Outcome as _, PLUGINS as _, Pauses as _, Permit as _,
    Plan as _, Plugin as _, Reason as _, Record as _, Revocation as _, SelfCheck as _,
    Setting as _, Shape as _, Slot as _, Source as _, Spec as _, Spent as _, Step as _,
    Trouble as _, Turn as _, Window as _, digest as _, retry_delay_ms as _,
};
use peerage_proto::codec::{
    DecodeError as _, JSON_DEPTH_MAX as _, append as _, decode as _, encode as _, fits as _,
    is_form_of as _, json_bytes as _, json_depth as _,
};
use peerage_proto::departure::{Lacking as _, Loss as _};
use peerage_proto::door::{
    Among as _, FIRST_IN_ALL as _, FIRST_PER_SOURCE as _, Handshakes as _, IN_ALL as _,
    OPEN_CROWDED as _, OPEN_EACH_MAX as _, OPEN_FOR_FIRST as _, OPEN_MAX as _,
    OPEN_OF_MEMBERS_MAX as _, PER_SOURCE as _, Places as _, SOURCES_MAX as _, Source as _,
    Taken as _,
};
use peerage_proto::guests::{
    ASKED as _, Action as _, Answer as _, Census as _, DEADLINE as _, DEADLINE_MAX as _,
    Delta as _, Detail as _, Engine as _, GUESTS_MAX as _, Guest as _, GuestKey as _,
    HISTORY_MAX as _, Health as _, Holding as _, Inventory as _, KEEPERS as _, Keeping as _,
    Kind as _, Load as _, Maintenance as _, Manager as _, ManagerKind as _, Marks as _,
    Moment as _, Need as _, Network as _, Offer as _, Order as _, Phase as _, Plan as _,
    Question as _, Report as _, SAMPLES_MAX as _, Signed as _, Source as _, SourceStatus as _,
    State as _, Stopped as _, Summary as _, TAGS_MAX as _, TagRules as _, Taken as _, Update as _,
    first_wait as _, hosts as _, keepers as _, mac as _, machine_mark as _, plan as _,
};
use peerage_proto::hands::{
    ANSWER_BYTES_MAX as _, Answer as _, CertFiles as _, DnsChange as _, Followed as _, Layout as _,
    MOUNT_SECONDS as _, MountUnit as _, NewFile as _, REPORT_BYTES_MAX as _,
    REQUEST_BYTES_MAX as _, Request as _, Storage as _, Text as _, check_webroot_file as _,
};
use peerage_proto::hash::sha256 as _;
use peerage_proto::id::{
    DataCenterId as _, GrantId as _, GroupId as _, IdError as _, InviteId as _, NodeId as _,
    RoleId as _, SessionId as _, TokenId as _, UserId as _,
};
use peerage_proto::identity::{BadSignature as _, Domain as _, Keypair as _, SIGNATURE_LEN as _};
use peerage_proto::invitation::{
    Invitation as _, JoinInformation as _, Progress as _, SEEDS_MAX as _, Secret as _, Seed as _,
    TERMS_BYTES_MAX as _, Terms as _, TokenError as _, progress as _,
};
use peerage_proto::isolation::{
    Card as _, Isolation as _, MEET as _, Network as _, Reach as _, Sight as _,
};
use peerage_proto::links::{
    ADDRESSES_MAX as _, HOLD_MAX as _, HOLD_MIN as _, LINK_NAME_BYTES_MAX as _, Link as _,
    LinkError as _, NAMES_MAX as _, Place as _, Priority as _, Steadiness as _, best_of as _,
    canonical as _, in_order as _, is_reserved as _, leads_to_a_host as _, promoted as _,
};
use peerage_proto::liveness::{
    DATAGRAM_MAX as _, Evidence as _, Liveness as _, LivenessEvent as _, Outputs as _,
    Refused as _, Return as _, Standing as _, State as _, Tried as _, Why as _,
};
use peerage_proto::mesh::{
    Attempts as _, BACKOFF_MAX as _, BACKOFF_MIN as _, BETTERMENT_WAIT_MAX as _, Condition as _,
    Counts as _, DIAL_TIMEOUT as _, Failure as _, Finding as _, Held as _, Look as _, Path as _,
    Patience as _, Places as _, Precedence as _, Present as _, Routes as _, Standing as _,
    Want as _, places_of_a_dial as _,
};
use peerage_proto::metrics::{
    Payload as _, Report as _, SECTION as _, Sample as _, Schedule as _, Target as _,
};
use peerage_proto::notice::{
    Board as _, Notice as _, NoticeKind as _, Said as _, State as _, TOLD_MAX as _,
    TOLD_MESSAGE_MAX as _, Told as _,
};
use peerage_proto::notify::{
    Dispatch as _, EventId as _, Gotify as _, Letter as _, Mail as _, Matcher as _,
    Notification as _, Outbox as _, SECTION as _, Security as _, Severity as _, Smtp as _,
    Step as _, Target as _, Webhook as _, Witness as _, is_expected_in_maintenance as _,
    ranked as _,
};
use peerage_proto::operations as _;
use peerage_proto::overlay::{
    CIRCLE_MAX as _, DIALLED_WITHIN as _, Held as _, IDLE as _, KEPT_MAX as _, KEPT_MIN as _,
    Kept as _, Overlay as _, Presence as _, Ring as _, Seat as _, Side as _, Upkeep as _,
    circle_bits as _, dials_first as _,
};
use peerage_proto::repeats::{Again as _, KEYS_MAX as _, Repeated as _, Repeats as _};
use peerage_proto::replica::change::{
    Actor as _, CHANGE_BYTES_MAX as _, Change as _, ChangeError as _, ChangeHash as _,
    Checked as _, Glance as _, INLINE_BYTES_MAX as _, NAMED_MAX as _, RECORD_CHANGE_BYTES_MAX as _,
    RECORD_NAMED_MAX as _, SignedChange as _, Stamp as _, TRIAL_MAX as _, Tally as _, Trial as _,
};
use peerage_proto::replica::desk::{
    Accepted as _, Bundle as _, Desk as _, GROUP_MAX as _, Next as _, Pacing as _, Speech as _,
};
use peerage_proto::replica::document::{
    Conflict as _, Document as _, Side as _, Trials as _, Tried as _, Undoing as _,
};
use peerage_proto::replica::floor::{
    AGREED_BYTES_MAX as _, Agreed as _, CLOSED_MAX as _, Closing as _, Consent as _, Cut as _,
    FLOOR_BYTES_MAX as _, Floor as _, FloorMark as _, LATEST_MAX as _, MARKERS_MAX as _,
};
use peerage_proto::replica::occasions::{
    Differences as _, Meeting as _, Meetings as _, Partner as _,
};
use peerage_proto::replica::path::{
    FIELD_BYTES_MAX as _, Field as _, NameError as _, PATH_BYTES_MAX as _, Path as _, composed as _,
};
use peerage_proto::replica::room::{FORGOTTEN_MAX as _, RESERVE_BYTES as _, Room as _};
use peerage_proto::replica::sync::{
    CutAnswer as _, CutQuestion as _, FANOUT as _, FRAME_BYTES_MAX as _, Have as _, PARTS_MAX as _,
    PushFrame as _, Seen as _, SyncFrame as _, chunks as _, floor_parts as _, targets as _,
    verified as _, verified_after as _,
};
use peerage_proto::replica::vector::{Dot as _, Vector as _, Writer as _};
use peerage_proto::replica::{
    Actor as _, Agreed as _, COMMIT_BYTES_MAX as _, COMMIT_CHANGES_MAX as _, Change as _,
    ChangeError as _, ChangeHash as _, Checked as _, Commit as _, CommitRange as _, Conflict as _,
    Consent as _, Cut as _, DOCUMENT_BYTES_MAX as _, Deeds as _, Document as _, Dot as _,
    Edit as _, FIELDS_MAX as _, FORGOTTEN_MAX as _, Field as _, Floor as _, Full as _, Glance as _,
    HOLD_MAX as _, Holdings as _, Limits as _, Membership as _, NameError as _, Objection as _,
    Outputs as _, PARTS as _, Path as _, RESERVE_BYTES as _, Replica as _, Return as _, Room as _,
    Side as _, SignedChange as _, Sizes as _, SmallMap as _, SmallSet as _, Stamp as _,
    StoreOp as _, TRIAL_MAX as _, Tally as _, Trial as _, Trials as _, Tried as _, Undoing as _,
    Vector as _, WriteError as _, Writer as _, Written as _, composed as _, for_one_commit as _,
};
use peerage_proto::roster::{
    ADDRESSES_MAX as _, ALONE_MAX as _, DATACENTER_NAME_CHARS_MAX as _, Ending as _, HostKey as _,
    InviteRecord as _, JOIN_DOOR as _, Member as _, NODE_NAME_BYTES_MAX as _, NameError as _,
    NodeName as _, Removal as _, ResolveError as _, Roster as _, RosterEvent as _, SEEN_MAX as _,
    Standing as _, USED_MAX as _, Unaccepted as _, admission_chain as _, admissions_by as _,
    datacenter_name as _, datacenter_path as _, ending_of as _, endings_in as _, invite_path as _,
    is_admission as _, is_objection as _, member_path as _, objection_of as _, one_name as _,
    publishing as _, strangers as _,
};
use peerage_proto::sealing::{
    Envelope as _, EpochId as _, EpochKey as _, Keyring as _, MARK as _, Place as _,
    SealingId as _, SealingKey as _, epoch_of as _, is_sealed as _,
};
use peerage_proto::secrets::{
    Epochs as _, Exposed as _, Sealer as _, Unopened as _, Wrap as _, Wrapping as _, are_used as _,
    exposed as _, is_epoch as _, mending as _, missing as _, wrapping as _,
};
use peerage_proto::settings::{
    Condition as _, Fault as _, Fields as _, Form as _, Help as _, Kind as _, Reference as _,
    Rule as _, SCHEMA as _, SECTIONS as _, Section as _, TYPE as _, Type as _, Wrong as _,
    are_all as _, by_own_schema as _, faults as _, for_node as _, for_programs as _,
    for_readers as _, hardened as _, in_force as _, is_for as _, is_secret as _, is_tag as _,
    json_schema as _, may_hold_schema as _, nodes as _, own_faults as _, references as _,
    renamed as _, schema_faults as _, schemas_above as _, secrets_given as _, typed as _,
};
use peerage_proto::skew::{
    ClockOff as _, Estimate as _, Level as _, MEASURED_FOR as _, Off as _, REFUSE_AT as _,
    REFUSE_BELOW as _, Skew as _, WARN_AT as _, WARN_BELOW as _, may_have_waited as _,
};
use peerage_proto::text::{
    NotText as _, decoded as _, one_word as _, says_nothing as _, url_decoded as _,
    url_encoded as _, without_comments as _, without_mark as _,
};
use peerage_proto::time::{DRIFT_MAX as _, Hlc as _, HowLong as _, HybridClock as _, Now as _};
use peerage_proto::values::{
    Altered as _, SentError as _, TypedError as _, altered as _, sent as _, typed as _,
};
use peerage_proto::vitals::{
    Book as _, FACT_LEN_MAX as _, FACTS_MAX as _, Heard as _, Held as _, KEPT as _,
    MESSAGE_MAX as _, OBJECTORS_MAX as _, Unfit as _, Vitals as _, WORD_BYTES_MAX as _,
};
use peerage_proto::web_request::WebRequest as _;
use peerage_proto::wire::{
    ALPN_JOIN as _, ALPN_MEMBER as _, Answer as _, ClockReading as _, CloseCode as _,
    DETOUR_PACKET_BYTES_MAX as _, DIGEST_BYTES_MAX as _, Detour as _, HELLO_BYTES_MAX as _,
    Hello as _, MACHINE_BYTES_MAX as _, MESSAGE_BYTES_MAX as _, NAME_BYTES_MAX as _,
    PROOF_BYTES_MAX as _, Refusal as _, RefusalCode as _, Start as _, StreamCode as _,
    StreamKind as _, TwinWord as _, VERSION_BYTES_MAX as _, WIRE_VERSION as _,
    WIRE_VERSION_OLDEST as _, cut as _, proof as _,
};
