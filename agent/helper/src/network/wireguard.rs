//! The WireGuard device below the encrypted tunnels: the kernel's, or else that of `wireguard-go`.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_base::route::route_to;
use peerage_network::{
    Cidr, Link, LinkKind, Plan, VNET_GROUP, WIREGUARD_PORT, WireGuardPeer, encryption_overhead,
};

use super::error::NetworkError;
use super::firewall::digest;
use super::observe;
use super::pass::{Mode, Pass};
use crate::files::error_at;
use crate::program::{ProgramError, change, change_with, is_installed, run, run_daemon, run_with};

/// The key under which the state has the digest of the configuration.
const STATE_KEY: &str = "wireguard";

/// Maximum number of peers whose routes are looked up.
const ROUTES_MAX: usize = 8;

/// Returns whether this host's kernel has WireGuard, or can load it.
pub(crate) fn is_in_kernel() -> bool {
    Path::new("/sys/module/wireguard").exists() || run("modprobe --dry-run wireguard").is_ok()
}

/// Checks that the host has all that the device needs.
pub(super) fn check_available() -> Result<(), NetworkError> {
    let remedy = if !is_installed("wg") {
        "install the package wireguard-tools"
    } else if !is_installed("wireguard-go") && !is_in_kernel() {
        "its kernel has no WireGuard, so install the package wireguard-go"
    } else if observe::sysctl("ipv6/conf/default/disable_ipv6").is_none() {
        "the tunnels use IPv6 inside, so boot without ipv6.disable=1"
    } else {
        return Ok(());
    };
    Err(NetworkError::NoWireGuard(remedy))
}

pub(super) fn create(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let Link { name, document, .. } = link;
    pass.created.insert(name.clone());
    if !pass.needs(document, &format!("ip link add name {name} type wireguard")) {
        return Ok(());
    }
    // The device exists if an earlier pass has ended before it could set the group.
    if pass.host.get(name).is_err()
        && let Err(why) = change(&format!("ip link add name {name} type wireguard"))
    {
        if !is_installed("wireguard-go") {
            return Err(why.into());
        }
        run_daemon("peerage WireGuard device", &["wireguard-go", name.as_str()])?;
    }
    pass.set(document, name, &format!("group {VNET_GROUP}"))?;
    pass.refresh(name)
}

/// Gives the device its address, its key and its peers, and reports its public key.
pub(super) fn configure(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let Link { name, document, kind: LinkKind::WireGuard { address, peers, .. }, .. } = link else {
        return Ok(());
    };
    pass.set_sysctl(document, &format!("ipv6/conf/{name}/disable_ipv6"), "0")?;
    let Some(address) = Cidr::new((*address).into(), 64) else { return Ok(()) };
    if !pass.host.has_address(name, &address) {
        pass.change(document, &format!("ip address replace {address} dev {name} nodad"))?;
    }

    // A host that joins with a new identity gets another device, and so another key.
    let key_file = pass.state_dir.join(format!("{name}.key"));
    if !key_file.exists() {
        if !pass.needs(document, "wg genkey") {
            return Ok(());
        }
        let written = Replacement::new(&key_file).mode(0o600).write(run("wg genkey")?.as_bytes());
        written.map_err(|error| error_at(&key_file, error))?;
    }
    let key = fs::read_to_string(&key_file).map_err(|error| error_at(&key_file, error))?;

    let config = render_config(key.trim(), peers);
    let mut loaded = observe_device(link)?;
    let is_current = pass.state.rules.get(STATE_KEY) == Some(&digest(&config, &loaded.join("\n")));
    if !is_current && pass.needs(document, &format!("wg syncconf {name}")) {
        change_with(&["wg", "syncconf", name.as_str(), "/dev/stdin"], &config).map_err(explain)?;
        loaded = observe_device(link)?;
        pass.state.rules.insert(STATE_KEY.to_owned(), digest(&config, &loaded.join("\n")));
    }
    if pass.mode == Mode::Compare {
        let public_key = run_with(&["wg", "pubkey"], &key, &[])?;
        pass.report.wireguard_key = public_key.trim().to_owned().try_into().ok();
    }
    Ok(())
}

fn render_config(private_key: &str, peers: &[WireGuardPeer]) -> String {
    let mut config =
        format!("[Interface]\nPrivateKey={private_key}\nListenPort={WIREGUARD_PORT}\n");
    for WireGuardPeer { key, endpoint, inner } in peers {
        let endpoint = SocketAddr::new(*endpoint, WIREGUARD_PORT);
        config +=
            &format!("[Peer]\nPublicKey={key}\nEndpoint={endpoint}\nAllowedIPs={inner}/128\n");
    }
    config
}

/// Returns the device's key and port, and the key and address of each peer. The endpoints are left out,
/// since WireGuard follows a peer that moves.
fn observe_device(link: &Link) -> Result<Vec<String>, ProgramError> {
    let dump = run(&format!("wg show {} dump", link.name))?;
    let lines = dump.lines().map(|line| match Vec::from_iter(line.split('\t'))[..] {
        [key, _, _, addresses, _, ..] => format!("{key} {addresses}"),
        _ => line.to_owned(),
    });
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    Ok(lines)
}

fn explain(error: ProgramError) -> NetworkError {
    if !matches!(error, ProgramError::AddressInUse(_)) {
        return error.into();
    }
    NetworkError::Conflict(format!(
        "another program on this host uses UDP port {WIREGUARD_PORT}, which WireGuard needs: stop it, or \
         set encrypted=false in the zone"
    ))
}

/// Warns of each vnet whose largest packets do not fit the underlay once they are encrypted.
pub(super) fn warn_of_fragments(plan: &Plan, pass: &mut Pass<'_>) {
    let endpoints = plan.links.iter().flat_map(|link| match &link.kind {
        LinkKind::WireGuard { peers, .. } => &peers[..],
        _ => &[],
    });
    let fitting = endpoints.take(ROUTES_MAX).filter_map(|peer| {
        Some(
            route_to(peer.endpoint)?
                .mtu
                .saturating_sub(encryption_overhead(peer.endpoint.is_ipv6())),
        )
    });
    let Some(fitting) = fitting.min() else { return };
    for link in plan.links.iter().filter(|link| link.mtu > Some(fitting)) {
        if matches!(&link.kind, LinkKind::Vxlan { via: Some(_), peers, .. } if !peers.is_empty()) {
            let warning = format!(
                "its packets above {fitting} bytes are fragmented once they are encrypted, which is slower: \
                 set mtu={fitting} in the zone, and in the guests"
            );
            pass.warn(&link.document, warning);
        }
    }
}
