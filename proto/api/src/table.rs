//! The table of all API operations.
//!
//! The router and the contract tests iterate over this table. A type that is not listed cannot
//! implement [`Operation`](super::Operation), so no operation can be missed.

use super::operation::InTable;

/// Calls a macro with the types of all operations, in the order in which they are shown to people.
///
/// `operations!(each)` becomes `each! { Type, Type, ... }`. Tokens after the name are passed on
/// before the types: `operations!(each, some words)` becomes
/// `each! { some words; Type, Type, ... }`.
///
/// ```
/// use peerage_api::{Operation, operations};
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
            $crate::node::GetStatus,
            $crate::node::CreateDataCenter,
            $crate::node::RenameDataCenter,
            $crate::node::Join,
            $crate::node::CheckJoin,
            $crate::node::Meet,
            $crate::node::Leave,
            $crate::node::ResetIdentity,
            $crate::backup::MakeBackup,
            $crate::backup::MakeEncryptedBackup,
            $crate::backup::SendBackup,
            $crate::backup::Restore,
            $crate::Detailed<$crate::members::ListMembers>,
            $crate::members::RenameMember,
            $crate::members::AcceptMember,
            $crate::members::RemoveMember,
            $crate::members::ListLag,
            $crate::guests::TagNode,
            $crate::guests::StartDrain,
            $crate::guests::EndMaintenance,
            $crate::guests::GetTree,
            $crate::guests::ListGuests,
            $crate::guests::WatchGuests,
            $crate::guests::WhoHas,
            $crate::guests::GetGuest,
            $crate::guests::PowerGuest,
            $crate::guests::StartPowerTask,
            $crate::guests::TagGuest,
            $crate::consoles::ListConsoles,
            $crate::vms::GetVmHost,
            $crate::vms::GetVm,
            $crate::vms::CreateVm,
            $crate::vms::ChangeVm,
            $crate::vms::CloneVm,
            $crate::vms::RemoveVm,
            $crate::vms::AdoptVm,
            $crate::vm_recovery::ListRecoverableVms,
            $crate::vm_recovery::RecoverVm,
            $crate::migration::MigrateGuest,
            $crate::migration::ListMigrations,
            $crate::migration::ResolveMigration,
            $crate::snapshots::ListSnapshots,
            $crate::snapshots::AddSnapshot,
            $crate::snapshots::RollBackSnapshot,
            $crate::snapshots::RemoveSnapshot,
            $crate::vm_backups::BackUpVm,
            $crate::vm_backups::ListVmBackups,
            $crate::vm_backups::GetBackupCoverage,
            $crate::vm_backups::VerifyVmBackup,
            $crate::vm_backups::RestoreVm,
            $crate::vm_backups::RemoveVmBackup,
            $crate::vm_backups::ListBackupJobs,
            $crate::vm_backups::AddBackupJob,
            $crate::vm_backups::SetBackupJob,
            $crate::vm_backups::RunBackupJob,
            $crate::vm_backups::RemoveBackupJob,
            $crate::links::GetLinks,
            $crate::links::GetNodeLinks,
            $crate::links::SetLinks,
            $crate::links::ConfirmLinks,
            $crate::links::ResetLinks,
            $crate::links::ListReach,
            $crate::invites::CreateInvite,
            $crate::invites::ListInvites,
            $crate::invites::RevokeInvite,
            $crate::invites::Inspect,
            $crate::schema::ListSections,
            $crate::secrets::ListExposed,
            $crate::former_nodes::ListFormerNodes,
            $crate::approvals::ListPendingApprovals,
            $crate::approvals::ApproveDestination,
            $crate::settings::ListDocuments,
            $crate::settings::GetDocument,
            $crate::settings::SetFields,
            $crate::settings::RemoveDocument,
            $crate::commit_confirm::ConfirmTrial,
            $crate::Detailed<$crate::apply_status::ListApplyStatus>,
            $crate::allowlist::CheckAllowlist,
            $crate::apply_status::TestTarget,
            $crate::section_status::ListSectionStatus,
            $crate::storage::ListStorage,
            $crate::images::ListImageStorages,
            $crate::images::ListImages,
            $crate::images::DownloadImage,
            $crate::images::RemoveImage,
            $crate::network::ListInterfaces,
            $crate::network::ListAttachedGuests,
            $crate::resources::ListUsage,
            $crate::resources::GetClusterHistory,
            $crate::resources::GetHost,
            $crate::resources::GetNodeHistory,
            $crate::resources::GetStorageHistory,
            $crate::resources::GetGuestHistory,
            $crate::alerts::ListAlerts,
            $crate::alerts::AcknowledgeAlert,
            $crate::Detailed<$crate::tasks::ListTasks>,
            $crate::Detailed<$crate::tasks::GetTask>,
            $crate::jobs::FollowTask,
            $crate::jobs::CancelTask,
            $crate::logs::GetGuestLog,
            $crate::logs::GetAgentLog,
            $crate::doctor::CheckNode,
            $crate::Detailed<$crate::updates::ListUpdates>,
            $crate::Detailed<$crate::updates::GetUpdates>,
            $crate::rollout::GetRollout,
            $crate::rollout::CreateRollout,
            $crate::Detailed<$crate::rollout::PauseRollout>,
            $crate::rollout::ContinueRollout,
            $crate::Detailed<$crate::rollout::CancelRollout>,
            $crate::Detailed<$crate::backup_schedule::GetBackupSchedule>,
            $crate::backup_schedule::ConfigureBackups,
            $crate::Detailed<$crate::backup_schedule::RemoveBackupSchedule>,
            $crate::apply::ApplyDocuments,
            $crate::settings::Revert,
            $crate::rollback::RevertSettings,
            $crate::rollback::VerifyHistory,
            $crate::settings::GetHistory,
            $crate::audit::ListAuditEntries,
            $crate::audit::RevertNodeChanges,
            $crate::settings::ListConflicts,
            $crate::settings::SettleConflict,
            $crate::settings::CompactSettings,
            $crate::events::FollowEvents,
            $crate::events::WatchSettings,
            $crate::certs::ListAccounts,
            $crate::certs::GetAccount,
            $crate::certs::AddAccount,
            $crate::certs::UpdateAccount,
            $crate::certs::RolloverAccount,
            $crate::certs::DeactivateAccount,
            $crate::certs::RemoveAccount,
            $crate::certs::ListPlugins,
            $crate::certs::SetPlugin,
            $crate::certs::TestPlugin,
            $crate::certs::RemovePlugin,
            $crate::certs::ListCerts,
            $crate::certs::GetCert,
            $crate::certs::SetCert,
            $crate::certs::PlanCert,
            $crate::certs::OrderCert,
            $crate::certs::RevokeCert,
            $crate::certs::ImportCert,
            $crate::certs::RemoveCert,
            $crate::certs::GetCa,
            $crate::certs::InitCa,
            $crate::certs::RotateCa,
            $crate::access::GetSelf,
            $crate::Detailed<$crate::access::ListUsers>,
            $crate::access::AddUser,
            $crate::access::SetUser,
            $crate::access::RemoveUser,
            $crate::access::ChangePassword,
            $crate::access::SetTotp,
            $crate::access::CanUser,
            $crate::access::SignOut,
            $crate::access::ListGroups,
            $crate::access::AddGroup,
            $crate::access::SetGroup,
            $crate::access::RemoveGroup,
            $crate::access::ListRoles,
            $crate::access::AddRole,
            $crate::access::SetRole,
            $crate::access::RemoveRole,
            $crate::Detailed<$crate::access::ListGrants>,
            $crate::Detailed<$crate::access::AddGrant>,
            $crate::access::RemoveGrant,
            $crate::access::ListTokens,
            $crate::access::CreateToken,
            $crate::access::RevokeToken,
            $crate::realms::ListRealms,
            $crate::realms::AddRealm,
            $crate::realms::SetRealm,
            $crate::realms::RemoveRealm,
            $crate::realms::TestRealm,
            $crate::realms::SyncRealm,
            $crate::realms::LinkUser,
            $crate::realms::UnlinkUser,
            $crate::access::MakeLink,
            $crate::access::ListSessions,
            $crate::access::EndSession
        }
    };
}

macro_rules! are_in_table {
    ($($operation:ty),*) => { $(impl InTable for $operation {})* };
}

crate::operations!(are_in_table);

// Duplex operations have a router of their own. OpenAPI cannot describe them, and callers of the
// released macro know only its five kinds of response.
are_in_table!(
    crate::consoles::OpenGuestConsole,
    crate::consoles::OpenNodeShell,
    crate::images::UploadImage
);

// These request types remain for compatibility. They are not in the table, because their routes are
// now served by types with more fields.
are_in_table!(
    crate::node::Create,
    crate::members::ListMembers,
    crate::access::SetPassword,
    crate::apply_status::ListApplyStatus,
    crate::access::AddGrant,
    crate::access::ListGrants,
    crate::access::ListUsers,
    crate::guests::DrainNode,
    crate::guests::ResumeNode,
    crate::tasks::ListTasks,
    crate::tasks::GetTask,
    crate::updates::ListUpdates,
    crate::updates::GetUpdates,
    crate::rollout::StartRollout,
    crate::rollout::PauseRollout,
    crate::rollout::CancelRollout,
    crate::backup_schedule::GetBackupSchedule,
    crate::backup_schedule::SetBackupSchedule,
    crate::backup_schedule::RemoveBackupSchedule
);
