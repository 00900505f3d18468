//! Finds the domains whose QEMU does not answer, without asking any QEMU (`virDomainGetControlInfo`).

use std::time::Duration;

use super::{Access, close_connection, list_domains, open_connection};
use crate::discovery::EngineSite;
use crate::driver::EngineError;

/// The procedure's number in libvirt's remote_protocol.x.
const GET_CONTROL_INFO: u32 = 229;

/// `VIR_CONNECT_LIST_DOMAINS_ACTIVE`.
const ACTIVE: u32 = 1;

/// `VIR_DOMAIN_CONTROL_OCCUPIED`: libvirt waits for the reply to a command.
const OCCUPIED: u32 = 2;

/// Returns the UUIDs of the domains whose QEMU has owed libvirt a reply for at least `duration`.
///
/// # Errors
/// libvirt cannot be reached, or refuses.
pub async fn find_unresponsive_domains(
    site: &EngineSite,
    duration: Duration,
) -> Result<Vec<String>, EngineError> {
    let mut rpc = open_connection(&site.place, Access::ReadOnly).await?;
    let mut uuids = Vec::new();
    for domain in list_domains(&mut rpc, ACTIVE).await? {
        let arguments = domain.encode().put_u32(0);
        // Skip a domain that has stopped since it was listed.
        let Ok(mut info) = rpc.call_procedure(GET_CONTROL_INFO, arguments).await? else { continue };
        let state = info.read_u32()?;
        let _details = info.read_u32()?;
        let waited = Duration::from_millis(info.read_u64()?);
        if state == OCCUPIED && waited >= duration {
            uuids.push(domain.uuid_string());
        }
    }
    close_connection(rpc).await;
    Ok(uuids)
}
