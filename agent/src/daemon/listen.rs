//! Binds the sockets for cluster traffic and for the web UI, and explains bind failures.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use peerage_certs::WebCertificate;
use peerage_host::config::{Listen, WebConfig};
use peerage_mesh::Underlay;
use peerage_node::node::META_PORT;
use peerage_server::api::WebStatus;
use peerage_server::http::{self, Web};
use peerage_store::RecoveredState;
use peerage_types::links::canonical;
use tracing::warn;

/// Binds the UDP socket for cluster traffic. If the configured port is 0, the port of the previous
/// run is tried first, because other nodes still expect the agent there.
pub(super) fn bind_mesh_socket(listen: Listen, image: &RecoveredState) -> anyhow::Result<Underlay> {
    let previous_port = image.meta.get(META_PORT).and_then(|port| port.as_slice().try_into().ok());
    let mut candidates = listen.candidates();
    if let (Some(port), Listen::At(address)) = (previous_port.map(u16::from_be_bytes), listen)
        && address.port() == 0
    {
        candidates.insert(0, (address.ip(), port).into());
    }
    let mut failure = None;
    for address in candidates {
        match Underlay::bind(address) {
            Ok(underlay) => return Ok(underlay),
            Err(error) => {
                let message = bind_error_message(canonical(address), &error);
                let error = anyhow::Error::new(error).context(message);
                failure.get_or_insert(error);
            }
        }
    }
    Err(failure.unwrap_or_else(|| anyhow::anyhow!("there is no address to listen on")))
}

/// Binds the port of the web UI. If that fails, the agent runs without a web UI.
pub(super) async fn bind_web_socket(
    config: &WebConfig,
    listen: Listen,
    mesh: SocketAddr,
    certificate: WebCertificate,
) -> (WebStatus, Option<Web>) {
    let Some(address) = config.listen.address(listen, mesh) else {
        return (WebStatus::Off, None);
    };
    let bound = http::bind_web(address).await;
    let bound = bound.and_then(|listener| listener.local_addr().map(|address| (listener, address)));
    match bound {
        Ok((listener, address)) => {
            if config.certificate.is_some()
                && let Err(error) = certificate.current().await
            {
                warn!("the web UI is not served until this is fixed: {error}");
            }
            let web_status = WebStatus::Serving { address, certificate: certificate.clone() };
            let proxies = config.trusted_proxies.iter().map(|proxy| proxy.to_canonical()).collect();
            (web_status, Some(Web { listener, certificate, proxies, offers_http2: true }))
        }
        Err(why) => {
            warn!("the web UI is not served: {why}");
            (WebStatus::Failed(why.to_string()), None)
        }
    }
}

/// Explains why the mesh's socket cannot be bound, and what to do.
fn bind_error_message(address: SocketAddr, error: &io::Error) -> String {
    let why = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "is another agent running? (--listen ADDR:PORT selects another address)".to_owned()
        }
        io::ErrorKind::AddrNotAvailable if !address.ip().is_unspecified() => {
            let ip = address.ip();
            let all = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
            format!(
                "this host does not have the address {ip} (yet); `ip addr` lists its addresses, \
                 and --listen {all} listens on all of them, including future ones"
            )
        }
        _ => "--listen ADDR:PORT selects another address".to_owned(),
    };
    format!("cannot listen on UDP {address}: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_zero_reuses_the_previous_port_if_free() {
        let other = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let former = other.local_addr().unwrap().port();
        let mut image = RecoveredState::default();
        image.meta.insert(META_PORT.into(), former.to_be_bytes().to_vec());
        let port_at = |any: &str| {
            let underlay = bind_mesh_socket(Listen::At(any.parse().unwrap()), &image).unwrap();
            underlay.local_address().unwrap().port()
        };
        assert_eq!(port_at("127.0.0.2:0"), former);
        assert_ne!(port_at("127.0.0.1:0"), former);
    }

    #[test]
    fn bind_error_message_names_the_cause() {
        let message = |address: &str, kind: io::ErrorKind| {
            bind_error_message(canonical(address.parse().unwrap()), &kind.into())
        };
        let taken = message("[::]:4747", io::ErrorKind::AddrInUse);
        assert!(taken.contains("another agent") && taken.contains("[::]:4747"), "{taken}");
        let missing = message("[::ffff:10.0.0.9]:4747", io::ErrorKind::AddrNotAvailable);
        assert!(missing.contains("UDP 10.0.0.9:4747"), "{missing}");
        assert!(missing.contains("not have the address 10.0.0.9 (yet)"), "{missing}");
        let forbidden = message("0.0.0.0:47", io::ErrorKind::PermissionDenied);
        assert!(forbidden.contains("--listen") && !forbidden.contains("another agent"));
    }
}
