//! Locates, adds and removes the TXT records for dns-01.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::SocketAddr;

use hickory_proto::rr::{Name, RecordType};
use peerage_crdt::{Field, Path};
use peerage_helper::Hands;
use peerage_model::certs::challenge::txt_value;
use peerage_model::certs::{Catalog, Challenge, Method, PLUGINS, Plugin};
use peerage_model::hands::{DnsChange, Request};
use peerage_node::membership::Membership;
use peerage_types::address::HostName;
use peerage_types::sealing::is_sealed;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;

use super::dns::{Dns, DnsError, challenge_name, shown};
use super::update::Primary;
use super::{Claim, domain_of};
use crate::approval;

/// The TXT records of one proof.
pub(super) struct Records {
    writer: Writer,
    dns: Dns,
    alias: Option<String>,
    thumbprint: String,
    /// The name at which the record for each domain and token was written. Tracked because a hook
    /// may fail if a value is added twice.
    written: Mutex<BTreeMap<(String, String), Name>>,
}

enum Writer {
    Update(Primary),
    Hook { hands: Hands, hook: String, environment: BTreeMap<String, String> },
}

impl Records {
    /// Creates the record writer for a plugin. Returns `None` for an http-01 plugin.
    pub(super) async fn of(
        membership: &Membership,
        hands: &Hands,
        plugin: &Plugin,
        claim: &Claim,
    ) -> Result<Option<Self>, String> {
        if plugin.is_dns() {
            let (name, method) = (claim.plugin.clone(), plugin.method.clone());
            let path = format!("{PLUGINS}{name}");
            let is_current =
                move |now: &Catalog| now.plugin(&name).is_ok_and(|it| it.method == method);
            approval::check(membership, path, Vec::new(), is_current).await?;
        }
        let (writer, dns) = match &plugin.method {
            Method::Rfc2136 { server, server_port, key_name, key_algorithm, key } => {
                let key: String = secret(membership, &claim.plugin, "key", key).await?;
                let addresses = addresses(membership, server, *server_port).await?;
                let primary = Primary::new(addresses, key_name, key_algorithm, &key)?;
                // Query the primary directly: a resolver asked before the record exists would cache
                // its absence.
                let dns = Dns::of(plugin).await.with_nameservers(primary.addresses.clone());
                (Writer::Update(primary), dns)
            }
            Method::Exec { run, data } => {
                let environment = match data {
                    Some(data) => secret(membership, &claim.plugin, "data", data).await?,
                    None => BTreeMap::new(),
                };
                let writer = Writer::Hook { hands: hands.clone(), hook: run.clone(), environment };
                (writer, Dns::of(plugin).await)
            }
            Method::Standalone | Method::Webroot { .. } | Method::Proxy { .. } => return Ok(None),
        };
        let (alias, thumbprint) = (plugin.alias.clone(), claim.thumbprint.clone());
        Ok(Some(Self { writer, dns, alias, thumbprint, written: Mutex::default() }))
    }

    /// Adds the values one by one, because many hooks read and rewrite all values of a name.
    pub(super) async fn add(&self, challenges: &[Challenge]) -> Result<(), String> {
        let mut written = self.written.lock().await;
        for challenge in challenges {
            if let Entry::Vacant(entry) = written.entry(key_of(challenge)) {
                let place = self.place(challenge).await?;
                self.write(challenge, &place, true).await?;
                entry.insert(place);
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&self, challenges: &[Challenge]) {
        let mut written = self.written.lock().await;
        for challenge in challenges {
            let place = match written.remove(&key_of(challenge)) {
                Some(place) => Ok(place),
                None => self.place(challenge).await,
            };
            if let Err(why) = async { self.write(challenge, &place?, false).await }.await {
                tracing::warn!("a TXT record for {} may be left in DNS: {why}", challenge.name);
            }
        }
    }

    async fn place(&self, challenge: &Challenge) -> Result<Name, String> {
        if let Some(alias) = &self.alias {
            return challenge_name(alias);
        }
        let name = challenge_name(domain_of(&challenge.name))?;
        match self.dns.follow(&name, RecordType::CNAME).await {
            Ok((target, _)) => Ok(target),
            Err(error @ DnsError::Loop) => Err(format!("{}: {error}", shown(&name))),
            // Most names have no CNAME, and a node that cannot query DNS may still be able to
            // update it.
            Err(_) => Ok(name),
        }
    }

    async fn write(
        &self,
        challenge: &Challenge,
        place: &Name,
        is_added: bool,
    ) -> Result<(), String> {
        let value = txt_value(&challenge.token, &self.thumbprint);
        match &self.writer {
            Writer::Update(primary) => primary.update(place, value, is_added).await,
            Writer::Hook { hands, hook, environment } => {
                let (hook, environment) = (hook.clone(), environment.clone());
                let ((domain, token), fqdn) = (key_of(challenge), shown(place));
                let change = DnsChange { hook, is_added, domain, fqdn, token, value, environment };
                hands.ask(&Request::Dns(change)).await.map(drop)
            }
        }
    }
}

fn key_of(challenge: &Challenge) -> (String, String) {
    (domain_of(&challenge.name).to_owned(), challenge.token.clone())
}

async fn addresses(
    membership: &Membership,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, String> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = host.parse::<HostName>().map_err(|error| error.to_string())?;
    let found = membership.mesh.names().resolve(&name).await.map_err(|error| error.to_string())?;
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Decrypts a sealed field of a plugin.
async fn secret<T: DeserializeOwned>(
    membership: &Membership,
    plugin: &str,
    name: &str,
    stored: &Value,
) -> Result<T, String> {
    let mut value = stored.clone();
    if is_sealed(&value) {
        let path =
            format!("{PLUGINS}{plugin}").parse::<Path>().map_err(|error| error.to_string())?;
        let field = Field::named(name).map_err(|error| error.to_string())?;
        let opened = membership.replica.read(move |replica| replica.open(&path, &field, &value));
        value = opened.await.map_err(|error| error.to_string())?.map_err(|_| {
            format!(
                "this node cannot decrypt `{name}` of the plugin {plugin} yet: it is waiting for \
                 the key from another member"
            )
        })?;
    }
    // serde's error message would quote the secret.
    serde_json::from_value(value)
        .map_err(|_| format!("`{name}` of the plugin {plugin} is malformed: set it again"))
}
