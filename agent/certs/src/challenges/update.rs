//! DNS dynamic updates (RFC 2136) signed with TSIG (RFC 8945). Each update adds or deletes one
//! value and leaves the name's other values alone.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError};
use hickory_proto::rr::{Name, RData, Record, RecordType, TSigner};

use super::dns::{DnsError, display_name, mnemonic, name_and_ancestors, parse_name, query_server};
use super::transport::exchange_dns_message;
use crate::CertError;
use crate::dns_providers::TxtChange;

const TTL_SECONDS: u32 = 60;

/// Permitted clock skew, in seconds (RFC 8945, section 10).
const FUDGE_SECONDS: u16 = 300;

/// Timeout for a server to sign and store an update.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// The primary name server, which accepts the updates.
pub(super) struct Primary {
    pub(super) addresses: Vec<SocketAddr>,
    signer: TSigner,
}

impl Primary {
    /// Creates a client for the primary. `key` is the base64 TSIG secret.
    pub(super) fn new(
        addresses: Vec<SocketAddr>,
        key_name: &str,
        algorithm: &str,
        key: &str,
    ) -> Result<Self, CertError> {
        let key = BASE64.decode(key.trim().as_bytes());
        let key = key.map_err(|_| {
            CertError::Plugin(
                "`key` of the plugin is not base64: give the secret of the TSIG key".to_owned(),
            )
        })?;
        let algorithm = Name::from_ascii(algorithm).map_err(CertError::plugin)?;
        let signer = TSigner::new(
            key,
            TsigAlgorithm::from_name(algorithm),
            parse_name(key_name)?,
            FUDGE_SECONDS,
        );
        Ok(Self { addresses, signer: signer.map_err(CertError::plugin)? })
    }

    /// Adds a TXT value to a name, or deletes it. Both operations are idempotent.
    pub(super) async fn update_txt_record(
        &self,
        name: &Name,
        value: String,
        change: TxtChange,
    ) -> Result<(), CertError> {
        let (server, zone) = self.find_zone(name).await?;
        let value = TXT::try_from(value).map_err(CertError::challenge)?;
        let record = Record::from_rdata(name.clone(), TTL_SECONDS, RData::TXT(value));
        let must_exist = false;
        let use_edns = false;
        let mut message = match change {
            TxtChange::Add => update_message::append(record.into(), zone, must_exist, use_edns),
            TxtChange::Remove => update_message::delete_by_rdata(record.into(), zone, use_edns),
        };
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let verifier = message.finalize(&self.signer, now).map_err(CertError::challenge)?;
        let message = message.to_vec().map_err(CertError::challenge)?;

        let failed = |why: &str| {
            CertError::Challenge(format!(
                "the update of {} at {server} failed: {why}",
                display_name(name)
            ))
        };
        let bytes = exchange_dns_message(server, &message, UPDATE_TIMEOUT).await;
        let bytes = bytes.map_err(|error| failed(&error.to_string()))?;
        let reply = Message::from_vec(&bytes).map_err(|_| failed("the reply is malformed"))?;
        if let Some(why) = refusal_message(&reply) {
            return Err(failed(&why));
        }
        let is_signed = reply.signature.is_some()
            && verifier.is_some_and(|mut verifier| verifier.verify(&bytes).is_ok());
        if is_signed { Ok(()) } else { Err(failed("the reply is not signed with the TSIG key")) }
    }

    /// Returns the first address that responds, and the zone that contains the name on that server.
    async fn find_zone(&self, name: &Name) -> Result<(SocketAddr, Name), CertError> {
        let mut why = "the DNS server has no SOA record for this name".to_owned();
        for server in &self.addresses {
            match find_zone_on_server(*server, name).await {
                Ok(Some(zone)) => return Ok((*server, zone)),
                Ok(None) => {}
                Err(DnsError::NoResponse(_, error)) => {
                    why = format!("{server} does not answer ({error})")
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(CertError::Plugin(format!(
            "the zone of {} is not found: {why}; check `server` of the plugin",
            display_name(name)
        )))
    }
}

async fn find_zone_on_server(server: SocketAddr, name: &Name) -> Result<Option<Name>, DnsError> {
    for candidate in name_and_ancestors(name) {
        let reply = query_server(server, &candidate, RecordType::SOA).await?;
        let mut soas =
            reply.all_sections().filter(|record| record.record_type() == RecordType::SOA);
        if let Some(soa) = soas.find(|soa| soa.name.zone_of(name)) {
            return Ok(Some(soa.name.clone()));
        }
    }
    Ok(None)
}

fn refusal_message(reply: &Message) -> Option<String> {
    let error = reply.signature().and_then(|signature| signature.data.error);
    let advice = match (error, reply.response_code) {
        (None, ResponseCode::NoError) => return None,
        (Some(TsigError::BadTime), _) => "set the clocks of this node and of the server",
        (Some(TsigError::BadSig), _) => "check the TSIG secret in `key` of the plugin",
        (Some(_), _) | (_, ResponseCode::Refused | ResponseCode::NotAuth) => {
            "check `key-name` and `key-algorithm`, and that the server lets this TSIG key update the name"
        }
        (None, _) => "see the log of the server",
    };
    let code = error.map_or_else(|| mnemonic(reply.response_code), mnemonic);
    Some(format!("the server refused it with {code}; {advice}"))
}
