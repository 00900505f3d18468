//! Provides the current access policy.
//!
//! Permissions are not cached for the lifetime of a connection or stream: a user whom root removes
//! from the group loses access with the next call.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use peerage_access_proto::{Caller, Host, Policy};
use peerage_node::node::Node;

use crate::lock;

/// Upper bound on the time in which a file can be rewritten without a new ctime. The kernel's file
/// timestamp clock ticks every few milliseconds.
const CTIME_GRANULARITY: Duration = Duration::from_secs(1);

/// The source of this agent's access policy. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct Rights {
    /// Provides the cluster's part of the policy.
    node: Arc<Node>,
    users: Arc<HostUsers>,
}

/// A cache of the host's group membership.
#[derive(Debug)]
struct HostUsers {
    /// The name of the Unix group whose members can be granted permissions as a group.
    group: String,
    /// Path of the group(5) file.
    groups: PathBuf,
    agent_uid: u32,
    cache: Mutex<Option<CachedGroupFile>>,
}

/// The result of one read of the group file.
#[derive(Debug)]
struct CachedGroupFile {
    host: Arc<Host>,
    /// `None` if the file must be read again on the next check.
    file: Option<FileVersion>,
}

/// The inode metadata that identifies a version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    /// The ctime, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl Rights {
    /// Creates the policy source for `node`. `group` names the Unix group whose members can be
    /// granted permissions, and is looked up in the file `groups`. If that file cannot be read, the
    /// group is empty.
    pub fn new(node: Arc<Node>, group: String, groups: PathBuf) -> Self {
        Self { node, users: Arc::new(HostUsers::new(group, groups)) }
    }

    /// Returns the current policy.
    pub fn policy(&self) -> Policy {
        self.policy_with_host(self.users.current_membership())
    }

    /// Returns the current policy for deciding about one caller. Checks the group file only if it
    /// can affect the decision.
    pub fn policy_for(&self, caller: &Caller) -> Policy {
        match caller {
            Caller::Process(process) if process.uid != 0 => self.policy(),
            _ => self.policy_with_host(self.users.cached_membership()),
        }
    }

    fn policy_with_host(&self, host: Arc<Host>) -> Policy {
        let membership = self.node.membership();
        let views = membership.map(|membership| membership.replica.views().borrow().clone());
        let (roster, access) = views.map(|views| (views.roster, views.access)).unwrap_or_default();
        let me = self.node.id();
        let now_ms = self.node.now().wall_ms;
        Policy { host, me, roster, access, now_ms }
    }
}

impl HostUsers {
    fn new(group: String, groups: PathBuf) -> Self {
        let agent_uid = rustix::process::geteuid().as_raw();
        Self { group, groups, agent_uid, cache: Mutex::default() }
    }

    /// Returns the current group membership, and rereads the file if it has changed.
    fn current_membership(&self) -> Arc<Host> {
        let mut cache = lock(&self.cache);
        let file = FileVersion::from_path(&self.groups).ok();
        match &*cache {
            Some(entry) if entry.file.is_some() && entry.file == file => entry.host.clone(),
            _ => {
                let host = Arc::new(self.read_group_file());
                // Do not cache a file that changed just now, because another change within the same
                // clock tick would not alter its ctime.
                let file = file.filter(FileVersion::is_cacheable);
                *cache = Some(CachedGroupFile { host: host.clone(), file });
                host
            }
        }
    }

    /// Returns the group membership as of the last read.
    fn cached_membership(&self) -> Arc<Host> {
        let host = lock(&self.cache).as_ref().map(|entry| entry.host.clone());
        host.unwrap_or_else(|| self.current_membership())
    }

    fn read_group_file(&self) -> Host {
        let text = fs::read_to_string(&self.groups).unwrap_or_default();
        let group = GroupEntry::find_by_name(&text, &self.group);
        Host {
            agent_uid: self.agent_uid,
            group: self.group.clone(),
            group_id: group.as_ref().map(|group| group.id),
            members: group.map(|group| group.members).unwrap_or_default(),
        }
    }
}

impl FileVersion {
    fn from_path(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Ok(Self { inode: metadata.ino(), bytes: metadata.len(), changed })
    }

    /// Returns whether another change to the file would alter its ctime.
    fn is_cacheable(&self) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let changed = Duration::from_secs(u64::try_from(self.changed.0).unwrap_or(0));
        now > changed + 2 * CTIME_GRANULARITY
    }
}

/// A line of group(5).
#[derive(Debug, PartialEq, Eq)]
struct GroupEntry {
    id: u32,
    members: Vec<String>,
}

impl GroupEntry {
    fn find_by_name(text: &str, name: &str) -> Option<Self> {
        text.lines().find_map(|line| {
            // The fields are `name:password:GID:members`.
            let mut fields = line.split(':');
            if fields.next()? != name {
                return None;
            }
            let id = fields.nth(1)?.parse().ok()?;
            let members = fields.next()?.split(',').filter(|member| !member.is_empty());
            Some(Self { id, members: members.map(str::to_owned).collect() })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_parsed_from_the_group_file() {
        let group = "root:x:0:\npeerage:x:990:alice,bob\nempty:x:7:\nodd:x:many:\n";
        let peerage = GroupEntry { id: 990, members: vec!["alice".into(), "bob".into()] };
        assert_eq!(GroupEntry::find_by_name(group, "peerage"), Some(peerage));
        assert_eq!(
            GroupEntry::find_by_name(group, "empty"),
            Some(GroupEntry { id: 7, members: vec![] })
        );
        assert_eq!(GroupEntry::find_by_name(group, "odd"), None);
        assert_eq!(GroupEntry::find_by_name(group, "peer"), None);
    }

    #[test]
    fn group_follows_rapid_changes_of_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("group");
        let users = HostUsers::new("peerage".into(), file.clone());
        assert_eq!(users.current_membership().group_id, None, "there is no file");
        // Each version has the same length, and all are written within one tick of the file
        // timestamp clock, so their file metadata is identical.
        for id in [990, 991, 992] {
            fs::write(&file, format!("peerage:x:{id}:alice\n")).unwrap();
            assert_eq!(users.current_membership().group_id, Some(id));
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(users.current_membership().group_id, None);
    }

    #[test]
    fn only_files_with_an_old_ctime_are_cacheable() {
        let version = |seconds: u64| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
            let changed = i64::try_from(now.as_secs() - seconds).unwrap();
            FileVersion { inode: 1, bytes: 1, changed: (changed, 0) }
        };
        assert!(!version(0).is_cacheable() && version(60).is_cacheable());
        let ahead = FileVersion { changed: (i64::MAX, 0), ..version(0) };
        assert!(!ahead.is_cacheable());
    }
}
