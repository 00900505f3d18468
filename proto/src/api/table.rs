//! The one table of all operations.
//!
//! The router and the tests of the contract, which do something for each operation, walk this
//! table. A type that is not in it cannot be an [`Operation`](super::Operation), so that no
//! operation can be left out.

/// Calls a macro with the types of all operations, in the order in which they are shown to people.
///
/// `operations!(each)` becomes `each! { Type, Type, ... }`. Tokens after the name are passed on
/// before the types: `operations!(each, some words)` becomes
/// `each! { some words; Type, Type, ... }`.
///
/// ```
/// use peerage_proto::api::{Operation, operations};
///
/// macro_rules! paths {
///     ($($operation:ty),*) => { [$(<$operation>::PATH),*] };
/// }
///
/// assert!(operations!(paths).contains(&"status"));
/// ```
#[macro_export]
macro_rules! operations {
    ($each:ident $(, $($words:tt)*)?) => {
        $each! {
            $($($words)*;)?
            $crate::api::node::GetStatus,
            $crate::api::node::Create,
            $crate::api::node::RenameDataCenter,
            $crate::api::node::Join,
            $crate::api::node::CheckJoin,
            $crate::api::node::Meet,
            $crate::api::node::Leave,
            $crate::api::node::ResetIdentity,
            $crate::api::backup::MakeBackup,
            $crate::api::backup::SendBackup,
            $crate::api::backup::Restore,
            $crate::api::members::ListMembers,
            $crate::api::members::RenameMember,
            $crate::api::members::AcceptMember,
            $crate::api::members::RemoveMember,
            $crate::api::members::ListLag,
            $crate::api::guests::TagNode,
            $crate::api::guests::DrainNode,
            $crate::api::guests::ResumeNode,
            $crate::api::guests::GetTree,
            $crate::api::guests::ListGuests,
            $crate::api::guests::WatchGuests,
            $crate::api::guests::WhoHas,
            $crate::api::guests::GetGuest,
            $crate::api::guests::PowerGuest,
            $crate::api::guests::TagGuest,
            $crate::api::links::GetLinks,
            $crate::api::links::GetNodeLinks,
            $crate::api::links::SetLinks,
            $crate::api::links::ConfirmLinks,
            $crate::api::links::ResetLinks,
            $crate::api::links::ListReach,
            $crate::api::invites::CreateInvite,
            $crate::api::invites::ListInvites,
            $crate::api::invites::RevokeInvite,
            $crate::api::invites::Inspect,
            $crate::api::schema::ListSections,
            $crate::api::secrets::ListExposed,
            $crate::api::settings::ListDocuments,
            $crate::api::settings::GetDocument,
            $crate::api::settings::SetFields,
            $crate::api::settings::RemoveDocument,
            $crate::api::trial::ConfirmTrial,
            $crate::api::effects::ListEffects,
            $crate::api::effects::TestTarget,
            $crate::api::apply::ApplyDocuments,
            $crate::api::settings::Revert,
            $crate::api::going_back::RevertSettings,
            $crate::api::going_back::VerifyHistory,
            $crate::api::settings::GetHistory,
            $crate::api::deeds::ListDeeds,
            $crate::api::deeds::RevertDeeds,
            $crate::api::settings::ListConflicts,
            $crate::api::settings::SettleConflict,
            $crate::api::settings::CompactSettings,
            $crate::api::events::FollowEvents,
            $crate::api::events::WatchSettings,
            $crate::api::certs::ListAccounts,
            $crate::api::certs::GetAccount,
            $crate::api::certs::AddAccount,
            $crate::api::certs::UpdateAccount,
            $crate::api::certs::RolloverAccount,
            $crate::api::certs::DeactivateAccount,
            $crate::api::certs::RemoveAccount,
            $crate::api::certs::ListPlugins,
            $crate::api::certs::SetPlugin,
            $crate::api::certs::TestPlugin,
            $crate::api::certs::RemovePlugin,
            $crate::api::certs::ListCerts,
            $crate::api::certs::GetCert,
            $crate::api::certs::SetCert,
            $crate::api::certs::PlanCert,
            $crate::api::certs::OrderCert,
            $crate::api::certs::RevokeCert,
            $crate::api::certs::ImportCert,
            $crate::api::certs::RemoveCert,
            $crate::api::certs::GetCa,
            $crate::api::certs::InitCa,
            $crate::api::certs::RotateCa,
            $crate::api::access::GetSelf,
            $crate::api::access::ListUsers,
            $crate::api::access::AddUser,
            $crate::api::access::SetUser,
            $crate::api::access::RemoveUser,
            $crate::api::access::SetPassword,
            $crate::api::access::SetCodes,
            $crate::api::access::CanUser,
            $crate::api::access::SignOut,
            $crate::api::access::ListGroups,
            $crate::api::access::AddGroup,
            $crate::api::access::SetGroup,
            $crate::api::access::RemoveGroup,
            $crate::api::access::ListRoles,
            $crate::api::access::AddRole,
            $crate::api::access::SetRole,
            $crate::api::access::RemoveRole,
            $crate::api::access::ListGrants,
            $crate::api::access::AddGrant,
            $crate::api::access::RemoveGrant,
            $crate::api::access::ListTokens,
            $crate::api::access::CreateToken,
            $crate::api::access::RevokeToken,
            $crate::api::access::MakeLink,
            $crate::api::access::ListSessions,
            $crate::api::access::EndSession
        }
    };
}

/// Marks a type that has its line in the table. Only the table implements it.
pub trait InTable {}

macro_rules! are_in_table {
    ($($operation:ty),*) => { $(impl InTable for $operation {})* };
}

crate::operations!(are_in_table);
