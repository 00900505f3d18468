//! Parses what `sanlock client` prints (its `client_cmd.c` and `main.c`, versions 3.8 and 3.9).

use std::collections::BTreeMap;

use super::lockspace::LockspaceState;
use super::record::HostId;
use super::timeouts::Timeouts;

/// The output of `status -D`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DaemonStatus {
    /// Whether the daemon uses wdmd.
    pub uses_watchdog: bool,
    /// Whether it runs as root.
    pub is_root: bool,
    /// The timeout of the watchdog, in seconds.
    pub watchdog_timeout: u16,
    /// The lockspaces, by name.
    pub lockspaces: BTreeMap<String, LockspaceStatus>,
}

/// This host's part in one lockspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockspaceStatus {
    /// Its argument for `-s`, as the daemon has it.
    pub argument: String,
    /// This host's membership.
    pub state: LockspaceState,
    /// The version of each lease that this host holds, by name.
    pub leases: BTreeMap<String, u64>,
}

/// A line that is not indented, with the `key=value` lines below it.
struct Entry<'t> {
    words: Vec<&'t str>,
    values: BTreeMap<&'t str, &'t str>,
}

impl Entry<'_> {
    /// Returns whether `key` is present with a value other than 0.
    fn is_set(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(|value| *value != "0")
    }

    /// Returns whether the line ends with `ADD` or `REM`, whichever is given. These mark a lockspace
    /// or a lease that the daemon is still adding or removing.
    fn is_in_list(&self, list: &str) -> bool {
        self.words.last() == Some(&list)
    }
}

fn entries(text: &str) -> Vec<Entry<'_>> {
    let mut entries = Vec::<Entry<'_>>::new();
    for line in text.lines() {
        if !line.starts_with(' ') {
            entries.push(Entry { words: line.split_whitespace().collect(), values: [].into() });
        } else if let Some(entry) = entries.last_mut()
            && let Some((key, value)) = line.trim().split_once('=')
        {
            entry.values.insert(key, value);
        }
    }
    entries
}

impl DaemonStatus {
    /// Returns `None` if no daemon has answered.
    pub fn parse(text: &str) -> Option<Self> {
        let entries = entries(text);
        let daemon = entries.iter().find(|entry| entry.words.first() == Some(&"daemon"))?;
        let watchdog_timeout = match daemon.values.get("watchdog_fire_timeout") {
            Some(seconds) => seconds.parse().ok()?,
            None => Timeouts::DEFAULT.watchdog,
        };

        let mut lockspaces = BTreeMap::new();
        // An `s` line is a lockspace, and an `r` line a lease in one of them.
        for entry in &entries {
            let ["s", argument, ..] = entry.words[..] else { continue };
            let (name, _) = argument.split_once(':')?;
            let is_pinned = entry.is_set("external_used");
            let state = if entry.is_in_list("ADD") {
                LockspaceState::Joining
            } else if entry.is_in_list("REM") || entry.is_set("space_dead") {
                LockspaceState::Dead { is_pinned }
            } else {
                LockspaceState::Live { is_pinned }
            };
            let status =
                LockspaceStatus { argument: argument.to_owned(), state, leases: [].into() };
            lockspaces.insert(name.to_owned(), status);
        }
        for entry in &entries {
            let ["r", resource, ..] = entry.words[..] else { continue };
            let parts: Vec<&str> = resource.split(':').collect();
            if let [lockspace, name, .., version] = parts[..]
                && !entry.is_in_list("ADD")
                && !entry.is_in_list("REM")
                && let Ok(version) = version.parse()
                && let Some(status) = lockspaces.get_mut(lockspace)
            {
                status.leases.insert(name.to_owned(), version);
            }
        }
        Some(Self {
            uses_watchdog: daemon.is_set("use_watchdog"),
            is_root: !daemon.is_set("uid"),
            watchdog_timeout,
            lockspaces,
        })
    }

    /// Returns this host's membership in a lockspace.
    pub fn state_of(&self, lockspace: &str) -> LockspaceState {
        self.lockspaces.get(lockspace).map_or(LockspaceState::Absent, |status| status.state)
    }

    /// Returns the version of a lease, if this host has it.
    pub fn lease_version(&self, lockspace: &str, name: &str) -> Option<u64> {
        self.lockspaces.get(lockspace)?.leases.get(name).copied()
    }
}

/// A host in one of its generations, which are its joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incarnation {
    /// Its number.
    pub host_id: HostId,
    /// Its generation.
    pub generation: u64,
}

/// The hosts of a lockspace that have not left it, and that are not dead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivingHosts(Vec<Incarnation>);

impl LivingHosts {
    /// Parses the output of `gets -h 1`. Returns `None` until the daemon has read the lockspace.
    pub fn parse(text: &str, lockspace: &str) -> Option<Self> {
        let header = format!("s {lockspace}:");
        let lines = text.lines().skip_while(|line| !line.starts_with(&header)).skip(1);
        let mut hosts = Vec::new();
        for line in lines.take_while(|line| line.starts_with("h ")) {
            if !line.trim_end().ends_with(" DEAD") {
                hosts.push(parse_host(line)?);
            }
        }
        // A list that is ready has at least this host.
        if hosts.is_empty() { None } else { Some(Self(hosts)) }
    }

    /// Returns whether a host is among them.
    pub fn has(&self, host_id: HostId) -> bool {
        self.0.iter().any(|host| host.host_id == host_id)
    }

    /// Returns whether the holder of a lease still has it. A host's next join frees its leases.
    pub fn has_holder(&self, holder: Incarnation) -> bool {
        self.0
            .iter()
            .any(|host| host.host_id == holder.host_id && host.generation <= holder.generation)
    }
}

/// Returns the holder in the output of `read -r RESOURCE -h 1`, if the lease has one.
pub fn parse_holder(text: &str) -> Option<Incarnation> {
    text.lines().find_map(parse_host)
}

/// Parses a line such as `h 2 gen 1 timestamp 840 LIVE`.
fn parse_host(line: &str) -> Option<Incarnation> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["h", host_id, "gen", generation, ..] = words[..] else { return None };
    Some(Incarnation { host_id: host_id.parse().ok()?, generation: generation.parse().ok()? })
}

/// Returns the first negative result in the output of a command, such as `acquire done -243`.
pub fn parse_error_code(text: &str) -> Option<i32> {
    let results = text.lines().filter(|line| line.contains(" done ") || line.contains(" error "));
    results.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).find(|code| *code < 0)
}
