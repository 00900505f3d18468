//! Serves secrets to this host's systemd units. A unit declares `LoadCredential=NAME:SOCKET`, and
//! systemd connects to this socket before it starts the unit (systemd.exec(5)). The secret is
//! therefore never stored in a persistent file.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path as File, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use peerage_api::settings::apply_status::Use;
use peerage_base::task::spawn;
use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica, Stamp};
use peerage_node::node::Node;
use peerage_settings::effective_fields_for_node;
use peerage_types::id::NodeId;
use rustix::net::{SocketAddrUnix, getpeername};
use serde_json::Value;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use super::checkpoint::remove_if_exists;
use super::error::DocumentError;
use super::queue::query_replica;
use super::snapshot::DocumentSnapshot;

const CREDENTIALS: &str = "credentials/";

/// Polling interval while a unit waits for its secret.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
const BIND_RETRY_DELAY: Duration = Duration::from_secs(10);

const ROOT_UID: u32 = 0;

/// Maximum number of systemd units whose credential requests are tracked. It is capped because
/// transient units keep getting new names.
const UNITS_MAX: usize = 1024;

/// Why a unit cannot have its secret now.
#[derive(Debug, thiserror::Error)]
enum CredentialError {
    #[error("this node is not in a cluster")]
    Standalone,
    #[error("the agent is shutting down")]
    Stopping,
    #[error("it does not apply to this node")]
    OtherNode,
    #[error("the credential is restricted to other units")]
    OtherUnit,
    #[error("it has no value")]
    NoValue,
    #[error(transparent)]
    Document(#[from] DocumentError),
}

/// The version of the secret that a unit got, or the reason why it is still waiting.
type UnitStatus = Result<Stamp, String>;

/// The systemd units that have requested a credential since the agent started. Cheap to clone;
/// clones share state.
#[derive(Debug, Clone, Default)]
pub(super) struct CredentialUnits(watch::Sender<BTreeMap<CredentialRequest, UnitStatus>>);

impl CredentialUnits {
    /// Returns the status of the units that requested the document at `path`, whose current stamp
    /// is `stamp`.
    pub(super) fn unit_statuses(&self, path: &Path, stamp: Option<Stamp>) -> Vec<Use> {
        let units = self.0.borrow();
        let requests = units.iter().filter(|(request, _)| request.document_path() == path.as_str());
        requests
            .map(|(request, outcome)| Use {
                by: "systemd".to_owned(),
                at: request.unit.clone(),
                stamp: outcome.as_ref().ok().map(Stamp::to_string),
                why: match outcome {
                    Ok(delivered) if Some(*delivered) == stamp => None,
                    Ok(_) => {
                        Some("the unit keeps the previous value until it is restarted".to_owned())
                    }
                    Err(why) => Some(format!("the unit is waiting for the credential: {why}")),
                },
            })
            .collect()
    }

    /// Returns the paths of the secrets that units are waiting for.
    pub(super) fn awaited_secret_paths(&self) -> Vec<String> {
        self.0
            .borrow()
            .iter()
            .filter(|(_, outcome)| outcome.is_err())
            .map(|(request, _)| request.document_path())
            .collect()
    }

    /// Returns a watch that fires when any unit's status changes.
    pub(super) fn subscribe(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.0.subscribe()
    }

    fn record_outcome(&self, request: &CredentialRequest, outcome: UnitStatus) {
        self.0.send_modify(|units| {
            if units.len() >= UNITS_MAX {
                units.retain(|_, outcome| outcome.is_err());
            }
            units.insert(request.clone(), outcome);
        });
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CredentialRequest {
    unit: String,
    name: String,
}

/// Serves credential requests on `socket` for as long as the agent runs.
pub(super) async fn serve_credentials(socket: PathBuf, node: Arc<Node>, units: CredentialUnits) {
    let listener = loop {
        match bind_private_socket(&socket) {
            Ok(listener) => break listener,
            Err(error) => {
                warn!("units get no secrets: cannot listen on {}: {error}", socket.display())
            }
        }
        sleep(BIND_RETRY_DELAY).await;
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(spawn(handle_connection(stream, node.clone(), units.clone()))),
            Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

fn bind_private_socket(socket: &File) -> io::Result<UnixListener> {
    remove_if_exists(socket)?;
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Sends a unit its secret as soon as this node has it. systemd would treat a closed connection as
/// an empty secret, so the connection stays open until then, or until the unit's own start timeout.
async fn handle_connection(mut stream: UnixStream, node: Arc<Node>, units: CredentialUnits) {
    let agent_uid = rustix::process::geteuid().as_raw();
    let is_trusted =
        stream.peer_cred().is_ok_and(|peer| [ROOT_UID, agent_uid].contains(&peer.uid()));
    let Some(request) = CredentialRequest::from_peer(&stream).filter(|_| is_trusted) else {
        warn!("somebody who is not systemd asked for the secret of a unit");
        return;
    };
    let CredentialRequest { unit, name } = &request;
    let mut last_logged = None;
    loop {
        match request.look_up_secret(&node).await.map_err(|error| error.to_string()) {
            Ok((secret, stamp)) => {
                units.record_outcome(&request, Ok(stamp));
                info!("{unit} gets {CREDENTIALS}{name}");
                let _ = stream.write_all(secret.as_bytes()).await;
                return;
            }
            Err(why) if last_logged.as_ref() == Some(&why) => {}
            Err(why) => {
                warn!("{unit} waits for {CREDENTIALS}{name}: {why}");
                units.record_outcome(&request, Err(why.clone()));
                last_logged = Some(why);
            }
        }
        sleep(POLL_INTERVAL).await;
        // Stop waiting if systemd has disconnected. It shuts down its write side immediately, so
        // only our write side shows whether it is still connected.
        if stream.ready(Interest::WRITABLE).await.is_ok_and(|ready| ready.is_write_closed()) {
            return units.0.send_modify(|units| drop(units.remove(&request)));
        }
    }
}

impl CredentialRequest {
    /// Parses the request from the peer's socket address, in which systemd encodes it.
    fn from_peer(stream: &UnixStream) -> Option<Self> {
        let address = SocketAddrUnix::try_from(getpeername(stream).ok()??).ok()?;
        Self::parse(std::str::from_utf8(address.abstract_name()?).ok()?)
    }

    /// Parses `RANDOM/unit/UNIT/NAME`.
    fn parse(address: &str) -> Option<Self> {
        let mut parts = address.split('/').skip(1);
        let kind = parts.next()?;
        let unit = parts.next()?;
        let name = parts.next()?;
        let is_valid = kind == "unit" && parts.next().is_none();
        is_valid.then(|| Self { unit: unit.to_owned(), name: name.to_owned() })
    }

    fn document_path(&self) -> String {
        format!("{CREDENTIALS}{}", self.name)
    }

    /// Returns the secret and the stamp of its document, or the reason why the unit cannot have it
    /// now.
    async fn look_up_secret(&self, node: &Node) -> Result<(String, Stamp), CredentialError> {
        let membership = node.membership().ok_or(CredentialError::Standalone)?;
        let path = Path::setting(&self.document_path()).map_err(DocumentError::Name)?;
        let roster = membership.roster();
        let me = membership.me;
        let unit = self.unit.clone();
        let secret = query_replica(&membership, move |replica| {
            read_secret(replica, &path, &roster, &me, &unit)
        });
        secret.await.ok_or(CredentialError::Stopping)?
    }
}

fn read_secret(
    replica: &Replica,
    path: &Path,
    roster: &Roster,
    me: &NodeId,
    unit: &str,
) -> Result<(String, Stamp), CredentialError> {
    let document = replica.document(path).filter(|document| document.exists());
    let document = document.ok_or(DocumentError::Missing)?;
    let fields =
        effective_fields_for_node(path, document, roster, me).ok_or(CredentialError::OtherNode)?;
    let allowed_units = fields.get("units").and_then(Value::as_array);
    if allowed_units.is_some_and(|units| !units.iter().any(|named| named.as_str() == Some(unit))) {
        return Err(CredentialError::OtherUnit);
    }

    let with_secrets = true;
    let snapshot = DocumentSnapshot::from_replica(replica, path, roster, with_secrets)?
        .ok_or(CredentialError::NoValue)?;
    let fields = snapshot.decrypted_fields.unwrap_or(snapshot.public_fields);
    let value = fields.get("value").and_then(Value::as_str);
    Ok((value.ok_or(CredentialError::NoValue)?.to_owned(), snapshot.stamp))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_names_the_unit_and_the_credential() {
        let request = |unit: &str, name: &str| {
            Some(CredentialRequest { unit: unit.into(), name: name.into() })
        };
        assert_eq!(
            CredentialRequest::parse("adf9d86b6eda275e/unit/app.service/db"),
            request("app.service", "db")
        );
        for other in ["", "x/unit/app.service", "x/user/app.service/db", "x/unit/a/b/c"] {
            assert_eq!(CredentialRequest::parse(other), None, "{other}");
        }
    }
}
