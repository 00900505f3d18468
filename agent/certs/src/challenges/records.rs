//! Locates, adds and removes the TXT records for dns-01.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hickory_proto::rr::{Name, RecordType};
use hyper::Response;
use peerage_certs_proto::challenge::txt_value;
use peerage_certs_proto::{Challenge, DnsProvider, FollowCname, Method, PLUGINS, Plugin};
use peerage_crdt::{Field, Path};
use peerage_egress::{ConnectionError, Egress, Session};
use peerage_helper::HelperClient;
use peerage_helper_proto::{DnsChange, Request};
use peerage_node::membership::Membership;
use peerage_types::address::HostName;
use peerage_types::sealing::is_sealed;
use peerage_types::web_request::WebRequest;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::dns::{ChallengeResolver, DnsError, challenge_name, display_name, parse_name};
use super::update::Primary;
use super::{Claim, strip_wildcard};
use crate::CertError;
use crate::approval;
use crate::dns_providers::{Transport, TxtChange, change_txt_record};

/// Timeout for one response of a DNS provider's API.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(30);

/// The TXT records of one proof.
pub(super) struct TxtRecords {
    writer: TxtWriter,
    dns: ChallengeResolver,
    alias: Option<String>,
    follow_cname: FollowCname,
    thumbprint: String,
    /// The DNS name at which each (domain, token) pair was written. Tracked because a hook can fail
    /// if a value is added twice.
    written: Mutex<BTreeMap<(String, String), Name>>,
}

enum TxtWriter {
    Update(Primary),
    Hook {
        helper: HelperClient,
        hook: String,
        environment: BTreeMap<String, String>,
        /// The provider to use if the host has no such hook.
        built_in: Option<(DnsProvider, Egress)>,
    },
}

impl Transport for Session {
    async fn send(&mut self, request: &WebRequest) -> Result<Response<Bytes>, ConnectionError> {
        // Not every request to a provider could be repeated safely.
        self.disconnect();
        match timeout(PROVIDER_TIMEOUT, self.exchange(request)).await {
            Ok(response) => response,
            Err(_) => Err(ConnectionError::NoResponse(format!(
                "the server did not answer within {} s",
                PROVIDER_TIMEOUT.as_secs()
            ))),
        }
    }
}

impl TxtRecords {
    /// Creates the record writer for a plugin. Returns `None` for an http-01 plugin.
    pub(super) async fn for_plugin(
        membership: &Membership,
        helper: &HelperClient,
        plugin: &Plugin,
        claim: &Claim,
    ) -> Result<Option<Self>, CertError> {
        if plugin.is_dns() {
            let name = claim.plugin.clone();
            let method = plugin.method.clone();
            let path = format!("{PLUGINS}{name}");
            approval::check_secret_destination(membership, path, Vec::new(), move |catalog| {
                catalog.plugin(&name).is_ok_and(|plugin| plugin.method == method)
            })
            .await?;
        }
        let (writer, dns) = match &plugin.method {
            Method::Rfc2136 { server, server_port, key_name, key_algorithm, key } => {
                let key: String = decrypt_field(membership, &claim.plugin, "key", key).await?;
                let addresses = resolve_server(membership, server, *server_port).await?;
                let primary = Primary::new(addresses, key_name, key_algorithm, &key)?;
                // Query the primary directly: a resolver asked before the record exists would cache
                // its absence.
                let dns = ChallengeResolver::for_plugin(plugin)
                    .await
                    .with_nameservers(primary.addresses.clone());
                (TxtWriter::Update(primary), dns)
            }
            Method::Exec { run, data } => {
                let environment = match data {
                    Some(data) => decrypt_field(membership, &claim.plugin, "data", data).await?,
                    None => BTreeMap::new(),
                };
                let egress = Egress::default().for_cluster(membership.replica.clone());
                let built_in = plugin.provider().map(|provider| (provider, egress));
                let writer = TxtWriter::Hook {
                    helper: helper.clone(),
                    hook: run.clone(),
                    environment,
                    built_in,
                };
                (writer, ChallengeResolver::for_plugin(plugin).await)
            }
            Method::Standalone | Method::Webroot { .. } | Method::Proxy { .. } => return Ok(None),
        };
        Ok(Some(Self {
            writer,
            dns,
            alias: plugin.alias.clone(),
            follow_cname: plugin.follow_cname(),
            thumbprint: claim.thumbprint.clone(),
            written: Mutex::default(),
        }))
    }

    /// Adds the values one by one, because many hooks read and rewrite all values of a name.
    pub(super) async fn add_records(&self, challenges: &[Challenge]) -> Result<(), CertError> {
        let mut written = self.written.lock().await;
        for challenge in challenges {
            if let Entry::Vacant(entry) = written.entry(domain_and_token(challenge)) {
                let fqdn_name = self.record_name(challenge).await?;
                self.change_record(challenge, &fqdn_name, TxtChange::Add).await?;
                entry.insert(fqdn_name);
            }
        }
        Ok(())
    }

    pub(super) async fn remove_records(&self, challenges: &[Challenge]) {
        let mut written = self.written.lock().await;
        for challenge in challenges {
            let fqdn_name = match written.remove(&domain_and_token(challenge)) {
                Some(fqdn_name) => Ok(fqdn_name),
                None => self.record_name(challenge).await,
            };
            let removed = match fqdn_name {
                Ok(name) => self.change_record(challenge, &name, TxtChange::Remove).await,
                Err(error) => Err(error),
            };
            if let Err(why) = removed {
                tracing::warn!("a TXT record for {} may be left in DNS: {why}", challenge.name);
            }
        }
    }

    async fn record_name(&self, challenge: &Challenge) -> Result<Name, CertError> {
        if let Some(alias) = &self.alias {
            return Ok(challenge_name(alias)?);
        }
        let name = challenge_name(strip_wildcard(&challenge.name))?;
        if self.follow_cname == FollowCname::Never {
            return Ok(name);
        }
        match self.dns.resolve_records(&name, RecordType::CNAME).await {
            // A TXT record at the name itself takes precedence over the wildcard (RFC 4592).
            Ok((target, _))
                if target != name && self.is_wildcard_target(challenge, &target).await =>
            {
                Ok(name)
            }
            Ok((target, _)) => Ok(target),
            Err(error @ DnsError::Loop) => {
                Err(CertError::Challenge(format!("{}: {error}", display_name(&name))))
            }
            // If the lookup fails, assume no CNAME. Most names have none, and a node that cannot
            // query DNS might still be able to update it.
            Err(_) => Ok(name),
        }
    }

    /// Returns whether `_acme-challenge` leads to `target` only because a wildcard CNAME does. A name
    /// beside it that cannot exist then leads there too.
    async fn is_wildcard_target(&self, challenge: &Challenge, target: &Name) -> bool {
        if self.follow_cname != FollowCname::Auto {
            return false;
        }
        let probe =
            format!("_{:012x}.{}", rand::random::<u64>() >> 16, strip_wildcard(&challenge.name));
        let Ok(probe) = parse_name(&probe) else { return false };
        let answer = self.dns.resolve_records(&probe, RecordType::CNAME).await;
        answer.is_ok_and(|(resolved, _)| resolved == *target)
    }

    async fn change_record(
        &self,
        challenge: &Challenge,
        fqdn_name: &Name,
        change: TxtChange,
    ) -> Result<(), CertError> {
        let value = txt_value(&challenge.token, &self.thumbprint);
        match &self.writer {
            TxtWriter::Update(primary) => primary.update_txt_record(fqdn_name, value, change).await,
            TxtWriter::Hook { helper, hook, environment, built_in } => {
                let (domain, token) = domain_and_token(challenge);
                let fqdn = display_name(fqdn_name);
                let request = Request::Dns(DnsChange {
                    hook: hook.clone(),
                    is_added: change == TxtChange::Add,
                    domain,
                    fqdn: fqdn.clone(),
                    token,
                    value: value.clone(),
                    environment: environment.clone(),
                });
                let Some((provider, egress)) = built_in else {
                    return helper.request(&request).await.map(drop).map_err(CertError::helper);
                };
                // A hook on the host takes precedence. `None` means that it has run.
                let outcome = helper.request_if_enabled(&request, &format!("dns.{hook}")).await;
                if outcome.map_err(CertError::helper)?.is_none() {
                    return Ok(());
                }

                let session = &mut egress.session(None).allowing_plain_http();
                let now = SystemTime::now();
                let changing =
                    change_txt_record(*provider, environment, session, change, &fqdn, &value, now);
                // Boxed, because the future holds the state of every provider.
                Box::pin(changing).await.map_err(CertError::challenge)
            }
        }
    }
}

fn domain_and_token(challenge: &Challenge) -> (String, String) {
    (strip_wildcard(&challenge.name).to_owned(), challenge.token.clone())
}

async fn resolve_server(
    membership: &Membership,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, CertError> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = host.parse::<HostName>().map_err(CertError::plugin)?;
    let found = membership.mesh.names().resolve(&name).await.map_err(CertError::plugin)?;
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Decrypts a sealed field of a plugin.
async fn decrypt_field<T: DeserializeOwned>(
    membership: &Membership,
    plugin: &str,
    name: &str,
    stored: &Value,
) -> Result<T, CertError> {
    let mut value = stored.clone();
    if is_sealed(&value) {
        let path = format!("{PLUGINS}{plugin}").parse::<Path>().map_err(CertError::plugin)?;
        let field = Field::named(name).map_err(CertError::plugin)?;
        let opened = membership.replica.read(move |replica| replica.open(&path, &field, &value));
        value = opened.await?.map_err(|_| {
            CertError::Unavailable(format!(
                "this node cannot decrypt `{name}` of the plugin {plugin} yet: it is waiting for \
                 the key from another member"
            ))
        })?;
    }
    // Discard serde's error message, because it would quote the secret.
    serde_json::from_value(value).map_err(|_| {
        CertError::Plugin(format!("`{name}` of the plugin {plugin} is malformed: set it again"))
    })
}
