//! Keeps a second QEMU from writing to a VM's RBD images.
//!
//! A client *watches* an image that it has open, but the watch of a frozen or isolated host lapses after
//! 30 s, and its QEMU goes on writing when the host returns. So each host records the addresses of its
//! QEMU's clients in the pool, and whoever gets the VM next puts those on Ceph's blocklist.
//!
//! # States
//!
//! A client has a key `client STATE HOST ADDRESS` in the VM's object:
//!
//! | state | meaning | what ends it |
//! | --- | --- | --- |
//! | `open` | Its QEMU may be running. | Its host deletes the key, or another host blocklists it. |
//! | `blocked` | It is on the blocklist. | Its host sees that the QEMU is gone. |
//! | `gone-TIME` | It is still on the blocklist. | The VM's owner removes it an hour later. |
//!
//! The delay is for the data that the kernel still sends after a process has ended.
//!
//! A start records its clients, and then checks the owner. A takeover changes the owner, and then reads
//! the clients. So at least one of the two sees the other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::ownership::HostIdentity;
use peerage_vm::spec::{Disk, Volume};
use peerage_vm::storage::VolumeLocation;
use peerage_vm::{Result, fail};
use serde_json::json;
use tracing::{info, warn};

use super::local::LocalIdentity;
use crate::state::StateDir;
use crate::storage::drivers::vm_object;
use crate::storage::rbd::Rbd;
use crate::storage::rbd::blocklist::{Expiry, is_client_address};
use crate::worker::{Worker, now_ms};

/// How long a client stays on the blocklist after its QEMU is gone, in seconds.
const GONE_DELAY_S: u64 = 3600;

const HOST_ID_CHARS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Blocked,
    /// Since this Unix time.
    Gone(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Client {
    state: State,
    /// The digest of its host's identity.
    host: String,
    address: String,
}

impl Client {
    fn parse(key: &str) -> Option<Self> {
        let ["client", state, host, address] = key.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let state = match state {
            "open" => State::Open,
            "blocked" => State::Blocked,
            _ => State::Gone(state.strip_prefix("gone-")?.parse().ok()?),
        };
        if !is_client_address(address) {
            return None;
        }
        Some(Self { state, host: host.to_owned(), address: address.to_owned() })
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { state, host, address } = self;
        match state {
            State::Open => write!(f, "client open {host} {address}"),
            State::Blocked => write!(f, "client blocked {host} {address}"),
            State::Gone(time_s) => write!(f, "client gone-{time_s} {host} {address}"),
        }
    }
}

/// The images and the recorded clients of one VM in one pool.
struct Pool {
    images: Vec<Rbd>,
    object: String,
    clients: Vec<Client>,
}

impl Pool {
    /// Reads the pools of these disks. Disks on other storages are left out.
    fn read_all<'d>(id: &VmId, disks: impl IntoIterator<Item = &'d Disk>) -> Result<Vec<Self>> {
        let mut images_by_pool = BTreeMap::<VolumeLocation, Vec<Rbd>>::new();
        for disk in disks {
            if let Volume::Rbd(image) = &disk.chain.volume {
                images_by_pool.entry(disk.volume_id().location).or_default().push(Rbd::new(image)?);
            }
        }

        let mut pools = Vec::new();
        for images in images_by_pool.into_values() {
            let object = vm_object(id);
            let keys = images[0].list_keys(&object)?;
            let clients = keys.iter().filter_map(|key| Client::parse(key)).collect();
            pools.push(Self { images, object, clients });
        }
        Ok(pools)
    }

    fn rbd(&self) -> &Rbd {
        &self.images[0]
    }

    /// Returns the address of each watcher, with the path of its image.
    fn watchers(&self) -> Result<BTreeMap<String, String>> {
        let mut watchers = BTreeMap::new();
        for rbd in &self.images {
            watchers.extend(rbd.watchers()?.into_iter().map(|address| (address, rbd.image.path())));
        }
        Ok(watchers)
    }

    /// Like [`Self::watchers`], and refuses a watcher of another program.
    fn recorded_watchers(&self) -> Result<BTreeMap<String, String>> {
        let watchers = self.watchers()?;
        for (address, path) in &watchers {
            if !self.is_recorded(address) {
                refuse_watched(path, address)?;
            }
        }
        Ok(watchers)
    }

    fn is_recorded(&self, address: &str) -> bool {
        self.clients.iter().any(|client| client.address == address)
    }

    fn add(&self, client: &Client) -> Result<()> {
        self.rbd().write_key(&self.object, &client.to_string(), &[])
    }

    fn remove(&self, client: &Client) -> Result<()> {
        self.rbd().remove_key(&self.object, &client.to_string())
    }

    /// Changes the state of a client. A crash in between leaves it with both.
    fn change(&self, client: &Client, state: State) -> Result<()> {
        self.add(&Client { state, ..client.clone() })?;
        self.remove(client)
    }

    /// Blocklists the clients that may still write, and that are not `own_host`'s.
    fn block_others(&self, own_host: &str, unrecorded: &[Client]) -> Result<()> {
        let others = self.clients.iter().filter(|client| client.host != own_host);
        let open = others.filter(|client| client.state == State::Open);
        let clients: Vec<&Client> = open.chain(unrecorded).collect();
        if clients.is_empty() {
            return Ok(());
        }

        let blocklist = self.rbd().read_blocklist()?;
        for client in clients {
            let address = &client.address;
            // librbd adds an entry for an hour when it breaks a lock. If that cannot be replaced,
            // `maintain` adds another one when it has expired.
            if blocklist.get(address) == Some(&Expiry::Soon)
                && let Err(error) = self.rbd().remove_from_blocklist(address)
            {
                warn!(address, %error, "cannot prolong an entry of the blocklist");
            }
            self.rbd().add_to_blocklist(address, Expiry::Never)?;
            info!(address, "RBD client blocklisted");
            self.change(client, State::Blocked)?;
        }
        Ok(())
    }

    /// Notes that this host has no QEMU for the VM. `watchers` has the clients that Ceph still expects.
    fn release_own(&self, own_host: &str, watchers: &BTreeMap<String, String>) -> Result<()> {
        for client in self.clients.iter().filter(|client| client.host == own_host) {
            match client.state {
                State::Open => {
                    // The next writer would otherwise wait until the watch of a killed QEMU lapses.
                    if watchers.contains_key(&client.address) {
                        self.rbd().add_to_blocklist(&client.address, Expiry::Soon)?;
                    }
                    self.remove(client)?;
                }
                State::Blocked => self.change(client, State::Gone(now_ms() / 1000))?,
                State::Gone(_) => {}
            }
        }
        Ok(())
    }
}

/// Hosts that were cloned from one disk share parts of their identity. If a part changes, a host only
/// takes its own former clients for those of another, and blocklists them.
fn host_id(identity: &HostIdentity) -> String {
    let parts = json!([identity.host, identity.node_id, identity.installation]);
    blake3::hash(parts.to_string().as_bytes()).to_hex()[..HOST_ID_CHARS].to_owned()
}

fn own_host(state: &StateDir) -> Result<String> {
    Ok(host_id(&LocalIdentity::read(state)?.current))
}

/// Makes sure that no other client writes to these disks, before the VM's owner launches its QEMU.
pub(crate) fn prepare_start(state: &StateDir, id: &VmId, disks: &[&Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks.iter().copied())? {
        let own_host = own_host(state)?;
        let watchers = pool.recorded_watchers()?;
        pool.block_others(&own_host, &[])?;
        pool.release_own(&own_host, &watchers)?;
    }
    Ok(())
}

/// Checks that only the VM's QEMU has these disks open, before a second one for a migration is launched.
/// [`record_open`] would take another program's client for that of the new QEMU.
pub(crate) fn check_watchers_recorded(id: &VmId, disks: &[&Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks.iter().copied())? {
        pool.recorded_watchers()?;
    }
    Ok(())
}

/// Blocklists the QEMU of the other side of a migration, before an operator makes this side the owner.
pub(crate) fn block_other_hosts(state: &StateDir, id: &VmId, disks: &[Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks)? {
        pool.block_others(&own_host(state)?, &[])?;
    }
    Ok(())
}

/// Blocklists the clients of this host's own QEMU if that has been killed. Their watches would keep the
/// images from being rolled back or removed for 30 s.
pub(crate) fn release_killed(worker: &Worker, id: &VmId, disks: &[&Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks.iter().copied())? {
        let watchers = pool.watchers()?;
        // A QEMU that starts after this check has a client that `watchers` lacks.
        if watchers.is_empty() || worker.system.qemu_pid_of(id).is_some() {
            continue;
        }
        let own_host = own_host(&worker.state)?;
        for client in pool.clients.iter().filter(|client| client.host == own_host) {
            if client.state == State::Open && watchers.contains_key(&client.address) {
                pool.rbd().add_to_blocklist(&client.address, Expiry::Soon)?;
            }
        }
    }
    Ok(())
}

/// Checks that no client has a disk open, before it is plugged in or rolled back.
pub(crate) fn check_unwatched(disk: &Disk) -> Result<()> {
    let Volume::Rbd(image) = &disk.chain.volume else { return Ok(()) };
    match Rbd::new(image)?.watchers()?.first() {
        Some(address) => refuse_watched(&image.path(), address),
        None => Ok(()),
    }
}

fn refuse_watched(path: &str, address: &str) -> Result<()> {
    fail!(
        Refused,
        "{path} is open in another process, whose Ceph address is {address}: stop that; if it has \
         just died, try again in 30 s"
    )
}

/// Records the clients with which this host's QEMU has just opened these disks. During a migration,
/// those of the source are recorded already.
pub(crate) fn record_open(state: &StateDir, id: &VmId, disks: &[&Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks.iter().copied())? {
        let host = own_host(state)?;
        for address in pool.watchers()?.into_keys().filter(|address| !pool.is_recorded(address)) {
            pool.add(&Client { state: State::Open, host: host.clone(), address })?;
        }
    }
    Ok(())
}

/// Blocklists every client of the `former` owner, after this host has claimed the VM. That includes
/// whatever watches or has locked an image, such as a copy that was under way.
pub(crate) fn fence(
    state: &StateDir,
    id: &VmId,
    disks: &[Disk],
    former: &HostIdentity,
) -> Result<()> {
    for pool in Pool::read_all(id, disks)? {
        let mut addresses: BTreeSet<String> = pool.watchers()?.into_keys().collect();
        let mut locks = Vec::new();
        for rbd in &pool.images {
            for holder in rbd.lock_holders()? {
                addresses.insert(holder.address.clone());
                locks.push((rbd, holder));
            }
        }

        let mut unrecorded = Vec::new();
        for address in addresses.into_iter().filter(|address| !pool.is_recorded(address)) {
            unrecorded.push(Client { state: State::Open, host: host_id(former), address });
        }
        pool.block_others(&own_host(state)?, &unrecorded)?;
        for (rbd, holder) in locks {
            rbd.break_lock(&holder)?;
        }
    }
    Ok(())
}

/// Notes that this host's QEMU for a VM is gone, after the VM has left. A failure is only logged: the
/// clients then end up on the blocklist, where they do no harm.
pub(crate) fn release(state: &StateDir, id: &VmId, disks: &[Disk]) {
    if let Err(error) = release_in_all_pools(state, id, disks) {
        warn!(vm = %id, %error, "cannot release the RBD clients");
    }
}

/// Keeps the blocklist as the clients of an owned VM need it. Returns whether it can be left alone for a
/// while, which it cannot if an entry may be about to expire.
pub(crate) fn maintain(id: &VmId, disks: &[Disk]) -> Result<bool> {
    let mut is_lasting = true;
    for pool in Pool::read_all(id, disks)? {
        let has_blocked = pool.clients.iter().any(|client| client.state == State::Blocked);
        let blocklist = if has_blocked { pool.rbd().read_blocklist()? } else { BTreeMap::new() };
        for client in &pool.clients {
            match (client.state, blocklist.get(&client.address)) {
                (State::Blocked, None) => {
                    pool.rbd().add_to_blocklist(&client.address, Expiry::Never)?
                }
                (State::Blocked, Some(Expiry::Soon)) => is_lasting = false,
                (State::Gone(time_s), _)
                    if now_ms() / 1000 > time_s.saturating_add(GONE_DELAY_S) =>
                {
                    unblock(&pool, client)?;
                }
                _ => {}
            }
        }
    }
    Ok(is_lasting)
}

fn unblock(pool: &Pool, client: &Client) -> Result<()> {
    let address = &client.address;
    match pool.rbd().remove_from_blocklist(address) {
        Ok(()) => info!(address, "RBD client removed from the blocklist"),
        // No later client gets the same address.
        Err(error) if error.kind == VmErrorKind::NotAllowed => {
            warn!(address, %error, "the client stays on the blocklist");
        }
        Err(error) => return Err(error),
    }
    pool.remove(client)
}

fn release_in_all_pools(state: &StateDir, id: &VmId, disks: &[Disk]) -> Result<()> {
    for pool in Pool::read_all(id, disks)? {
        pool.release_own(&own_host(state)?, &BTreeMap::new())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_were_cloned_from_one_disk_differ() {
        let first = HostIdentity { installation: Some("same".into()), ..HostIdentity::default() };
        let second = HostIdentity { node_id: Some("other".into()), ..first.clone() };
        assert_ne!(host_id(&first), host_id(&second));
    }

    #[test]
    fn key_of_each_state_is_read_back() {
        for state in ["open", "blocked", "gone-1800000000"] {
            let key = format!("client {state} 00ff 10.0.0.1:0/7");
            assert_eq!(Client::parse(&key).unwrap().to_string(), key);
        }
        assert_eq!(Client::parse("part 1 owner"), None);
        assert_eq!(Client::parse("client open 00ff 10.0.0.1:0/0"), None);
    }
}
