//! Handlers that create, show and rotate the cluster's internal CA.

use std::collections::BTreeSet;
use std::net::IpAddr;

use peerage_access_proto::Caller;
use peerage_api::certs::{Ca, CaRoot, GetCa, InitCa, RotateCa};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_certs::ca::Root;
use peerage_certs::x509;
use peerage_certs_proto::{AUTHORITY, Authority, CERTS, Catalog, Fleet, Source};
use peerage_cluster::secrets::{SecretExposure, exposed_secrets};
use peerage_node::replica::Edits;
use serde_json::{Value, json};

use super::documents::{document_path, json_to_edit};
use crate::api::failure::{
    bad_request, failed_error, read_replica, refused_error, require_membership,
};
use crate::api::{Agent, Serve};

/// Name of the certificate for the web UI.
const WEB_UI_CERT: &str = "pages";

impl Serve<GetCa> for Agent {
    async fn serve(&self, _: &Caller, _: GetCa) -> ApiResult<Ca> {
        let fleet = self.cert_context()?.fleet();
        let authority = require_internal_ca(&fleet)?;
        let secrets = self.exposed_root_keys().await?;
        let holders = secrets.iter().flat_map(|secret| &secret.to);
        let known_to: BTreeSet<_> = holders.map(|node| fleet.roster.name_of(node)).collect();
        let roots = x509::certificates(&authority.roots()).map_err(failed_error)?;
        // The current root comes first, then the new one of a rotation.
        let roots = roots.iter().zip(["key", "next-key"]).map(|(der, key_field)| {
            let root = x509::leaf(der).map_err(failed_error)?;
            let fingerprint = x509::fingerprint(der);
            let exposed = secrets.iter().any(|secret| secret.field.as_str() == key_field);
            Ok(CaRoot { name: root.issuer, fingerprint, until_ms: root.until_ms, exposed })
        });
        Ok(Ca {
            roots: roots.collect::<ApiResult<_>>()?,
            pem: authority.roots(),
            permitted: authority.permitted.clone(),
            behind: lagging_nodes(&fleet),
            known_to: known_to.into_iter().collect(),
        })
    }
}

impl Serve<InitCa> for Agent {
    async fn serve(&self, caller: &Caller, request: InitCa) -> ApiResult<Ca> {
        let InitCa { permit, unconstrained } = request;
        let fleet = self.cert_context()?.fleet();
        if fleet.catalog.ca.is_some() {
            return Err(refused_error("the cluster already has an internal CA")
                .hint("`peerage ca show` shows it, and `peerage ca rotate` gives it a new root"));
        }
        if unconstrained && !permit.is_empty() {
            let message = "specify either permitted names or an unconstrained CA, not both";
            return Err(bad_request(message));
        }
        let permitted = (!unconstrained).then(|| Authority::constraints(&permit, &fleet.roster));
        let root = generate_root_ca(&fleet, permitted.as_deref())?;
        let certificate = root.certificate().map_err(failed_error)?;
        let mut other_edits = Edits::new();
        if !fleet.catalog.specs.contains_key(WEB_UI_CERT) {
            let domains =
                permit.iter().filter(|name| !is_subnet(name) && name.parse::<IpAddr>().is_err());
            let node_domains = domains.map(|domain| format!("{{node}}.{domain}"));
            let defaults =
                ["{node}", "{node}.internal", "{address}", "localhost"].map(str::to_owned);
            let names: BTreeSet<_> = defaults.into_iter().chain(node_domains).collect();
            let pages = json!({"type": "internal", "names": names, "web": true});
            other_edits.push((document_path(CERTS, WEB_UI_CERT)?, json_to_edit(pages)?));
        }
        let fields = json!({"certificate": certificate, "key": root.key(), "permitted": permitted});
        self.store_ca(caller, None, fields, other_edits).await
    }
}

impl Serve<RotateCa> for Agent {
    async fn serve(&self, caller: &Caller, request: RotateCa) -> ApiResult<Ca> {
        let fleet = self.cert_context()?.fleet();
        let authority = require_internal_ca(&fleet)?;
        let fields = match request.finish {
            true if !request.permit.is_empty() => {
                let message = "--permit can only be used when a rotation starts, not with --finish";
                return Err(bad_request(message));
            }
            true => self.finish_rotation_fields(&fleet, authority, request.force).await?,
            false => self.start_rotation_fields(&fleet, authority, request.permit).await?,
        };
        self.store_ca(caller, Some(authority), fields, Edits::new()).await
    }
}

impl Agent {
    /// Returns the fields that start a root rotation.
    async fn start_rotation_fields(
        &self,
        fleet: &Fleet,
        authority: &Authority,
        permit: Vec<String>,
    ) -> ApiResult<Value> {
        // Refuse to restart a rotation unless the new root's key is exposed: some clients might
        // already trust only the new root.
        if authority.next_key.is_some() && !self.is_next_root_exposed().await? {
            return Err(refused_error("a CA rotation is already in progress")
                .hint("when all clients trust the new root, run `peerage ca rotate --finish`"));
        }
        if authority.permitted.is_empty() && !permit.is_empty() {
            return Err(bad_request("this CA has no constraints, so it already permits all names"));
        }
        let requested =
            [authority.permitted.clone(), authority.next_permitted.clone(), permit].concat();
        let permitted = (!requested.is_empty()).then(|| {
            // Do not add domains from members' addresses to the CA's name constraints, because a
            // compromised member can advertise any domain.
            let without_members = Authority::constraints(&requested, &Default::default());
            let mut names = Authority::constraints(&requested, &fleet.roster);
            names.retain(|name| {
                let is_single_label = !name.contains('.');
                without_members.contains(name) || is_subnet(name) || is_single_label
            });
            names
        });
        let root = generate_root_ca(fleet, permitted.as_deref())?;
        let old_key =
            self.cert_context()?.decrypt_secret(AUTHORITY, "key", Some(&authority.key)).await;
        let cross = root.cross_signed(&authority.certificate, &old_key.map_err(failed_error)?);
        Ok(json!({
            "next-certificate": root.certificate().map_err(failed_error)?,
            "next-key": root.key(),
            "next-permitted": permitted,
            "cross-certificate": cross.map_err(failed_error)?,
        }))
    }

    /// Returns the fields that finish a root rotation.
    async fn finish_rotation_fields(
        &self,
        fleet: &Fleet,
        authority: &Authority,
        force: bool,
    ) -> ApiResult<Value> {
        if authority.next_key.is_none() {
            return Err(refused_error("no CA rotation is in progress")
                .hint("start a rotation with `peerage ca rotate`"));
        }
        if self.is_next_root_exposed().await? {
            return Err(refused_error("a removed node also knows the key of the new root")
                .hint("create a new root with `peerage ca rotate`"));
        }
        if !force && let [first, others @ ..] = lagging_nodes(fleet).as_slice() {
            let extra = if others.is_empty() {
                String::new()
            } else {
                format!(" and {} more", others.len())
            };
            let message =
                format!("certificates of the old root are still in use on {first}{extra}");
            return Err(ApiError::new(ErrorCode::NeedsForce, message)
                .hint("wait for these nodes, or use --force"));
        }
        let key = self
            .cert_context()?
            .decrypt_secret(AUTHORITY, "next-key", authority.next_key.as_ref())
            .await;
        Ok(json!({
            "certificate": authority.next_certificate,
            "key": key.map_err(failed_error)?,
            "permitted": Some(&authority.next_permitted).filter(|names| !names.is_empty()),
            "next-certificate": null,
            "next-key": null,
            "next-permitted": null,
            "cross-certificate": null,
        }))
    }

    /// Writes the CA's document. Fails if its root certificates differ from those in `expected`, which
    /// means that a concurrent request changed them.
    async fn store_ca(
        &self,
        caller: &Caller,
        expected: Option<&Authority>,
        fields: Value,
        mut edits: Edits,
    ) -> ApiResult<Ca> {
        let path = document_path(AUTHORITY, "")?;
        let expected = expected.map(Authority::generation);
        edits.insert(0, (path.clone(), json_to_edit(fields)?));
        let stored = self.commit_cert_edits(caller, move |replica, _| {
            let current = Catalog::default().with_changes(replica, [&path].into_iter());
            let is_same = current.authority().ok().map(Authority::generation) == expected;
            if !is_same {
                return Err(refused_error("the CA was just changed by someone else"));
            }
            Ok(edits)
        });
        stored.await?;
        self.serve(caller, GetCa {}).await
    }

    async fn is_next_root_exposed(&self) -> ApiResult<bool> {
        Ok(self.exposed_root_keys().await?.iter().any(|secret| secret.field.as_str() == "next-key"))
    }

    async fn exposed_root_keys(&self) -> ApiResult<Vec<SecretExposure>> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let mut secrets =
            read_replica(&membership, move |replica| exposed_secrets(replica, &roster)).await?;
        secrets.retain(|secret| secret.path.as_str() == AUTHORITY);
        Ok(secrets)
    }
}

/// Returns whether a name constraint is in CIDR notation.
fn is_subnet(constraint: &str) -> bool {
    constraint.contains('/')
}

fn require_internal_ca(fleet: &Fleet) -> ApiResult<&Authority> {
    fleet.catalog.authority().map_err(|why| ApiError::new(ErrorCode::NotFound, why.to_string()))
}

fn generate_root_ca(fleet: &Fleet, permitted: Option<&[String]>) -> ApiResult<Root> {
    let permitted = permitted.unwrap_or_default();
    let faults =
        peerage_settings::section_violations(AUTHORITY, &[("permitted", &json!(permitted))].into());
    if let Some(fault) = faults.iter().find(|fault| fault.place.starts_with("permitted[")) {
        return Err(bad_request(fault.to_string()));
    }
    Root::new(&fleet.roster.datacenter_name, permitted, fleet.now_ms).map_err(failed_error)
}

/// Returns the names of the nodes that have not yet deployed all their certificates from the newest
/// root.
fn lagging_nodes(fleet: &Fleet) -> Vec<String> {
    let specs = fleet.catalog.specs.iter();
    let specs = specs.filter_map(|(name, spec)| Some((name, spec.value.as_ref().ok()?)));
    let slots = specs.flat_map(|(name, spec)| Catalog::slots(name, spec, &fleet.roster));
    let mut behind = BTreeSet::new();
    for case in slots.filter_map(|slot| fleet.case(&slot)).filter(|case| !case.spec.disable) {
        let Ok(source @ Source::Internal { .. }) = case.source() else { continue };
        let issued = case.record.issued.as_ref();
        let is_up_to_date = issued
            .is_some_and(|issued| issued.source == source || issued.source == Source::Imported);
        for node in case.nodes.iter() {
            let serves = is_up_to_date
                && case.deployment_status(*node).is_some_and(|status| status.fault.is_none());
            if !serves {
                behind.insert(fleet.roster.name_of(node));
            }
        }
    }
    behind.into_iter().collect()
}
