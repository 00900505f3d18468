//! Summarizes a backup for the API.

use peerage_api::cluster_backups::BackupContents;

use super::Backup;

impl Backup {
    /// Returns a summary of the backup's contents.
    pub fn contents(&self) -> BackupContents {
        let Self { file, replica, roster, access } = self;
        let invitations = roster.invites().filter(|invite| !invite.revoked);
        BackupContents {
            datacenter: roster.datacenter_name.clone(),
            datacenter_id: replica.datacenter().to_string(),
            node: file.node.map(|node| roster.name_of(&node)).unwrap_or_default(),
            node_id: file.node.map(|node| node.to_string()).unwrap_or_default(),
            made: file.made.clone(),
            identity: file.key.is_some(),
            members: sorted_names(roster.current().map(|member| &*member.name)),
            invitations: invitations.map(|invite| invite.id.to_string()).collect(),
            users: sorted_names(access.accounts().map(|account| &*account.name.shown)),
            groups: sorted_names(access.groups().map(|group| &*group.name.shown)),
            roles: sorted_names(access.custom_roles().map(|role| &*role.name.shown)),
            grants: access.grants().count() as u64,
            tokens: sorted_names(access.tokens().map(|token| &*token.name.shown)),
            documents: replica.count() as u64,
            changes: file.image.changes.len() as u64,
            bytes: file.bytes,
            damage: file.damage.clone(),
        }
    }
}

fn sorted_names<'n>(names: impl Iterator<Item = &'n str>) -> Vec<String> {
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}
