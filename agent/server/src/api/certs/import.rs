//! Imports a certificate that another program ordered. Its configuration and the certificate itself
//! are written in one commit, so that no node starts a new order in between.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::certs::{Cert, ImportCert};
use peerage_certs::KeyAndChain;
use peerage_certs::x509::Chain;
use peerage_certs_proto::{Entry, Key, Shape, Slot, Source};
use peerage_host::clock::rfc3339;
use serde_json::json;

use super::draft::{Draft, Purpose};
use crate::api::failure::{
    bad_request, failed_error, refused_error, require_membership, write_error_to_api,
};
use crate::api::{Agent, Serve};

impl Serve<ImportCert> for Agent {
    async fn serve(&self, caller: &Caller, request: ImportCert) -> ApiResult<Cert> {
        let ImportCert { name, mut fields, chain, key } = request;
        let context = self.cert_context()?;
        let membership = require_membership(&self.node)?;
        let Chain { leaf, key_type, pem } = Chain::checked(&chain, &key).map_err(bad_request)?;
        let fleet = context.fleet();
        if leaf.until_ms <= fleet.now_ms {
            let message = format!("the certificate expired at {}", rfc3339(leaf.until_ms));
            return Err(refused_error(message).hint("`peerage cert add` orders a new one"));
        }

        // A new document takes its defaults from the certificate.
        if !fleet.catalog.specs.contains_key(name.as_str()) {
            let of_type = if fields.contains_key("account") { "acme" } else { "manual" };
            fields.entry("type".to_owned()).or_insert(json!(of_type));
            fields.entry("names".to_owned()).or_insert(json!(leaf.names));
            fields.entry("key-type".to_owned()).or_insert(json!(key_type));
            if fields.get("shape").is_none_or(|shape| shape != "shared") {
                fields.entry("nodes".to_owned()).or_insert(json!([fleet.me]));
            }
        }

        let drafted = membership.replica.read(move |replica| {
            (Draft::new(replica, &fleet, &name, (fields, &[]), Purpose::Write), fleet, name)
        });
        let (draft, fleet, name) = drafted.await.map_err(write_error_to_api)?;
        let before = fleet.catalog.spec(&name).ok();
        let policy = self.sign_in.rights().policy();
        let Draft { edit, spec } = draft?.authorize_host_effects(before, &policy, caller)?;

        // The certificate must fit this node's slot.
        let slot = Slot { name, node: (spec.shape != Shape::Shared).then_some(fleet.me) };
        let case = fleet.case_with(&slot, &spec).filter(|case| case.nodes.contains(&fleet.me));
        let case = case.ok_or_else(|| {
            refused_error(format!("the certificate {} is not for this node", slot.name))
                .hint("import it on one of its nodes, or under another name")
        })?;
        if let Some(missing) = case.names.iter().flatten().find(|name| !leaf.names.contains(name)) {
            return Err(refused_error(format!(
                "{} must be valid for {missing}, but this certificate is not",
                slot.name
            ))
            .hint("pass its domains as names=, or import it under another name"));
        }

        // The other program's files may predate a renewal by peerage.
        let newer = case.record.issued.as_ref().filter(|current| {
            current.leaf.from_ms > leaf.from_ms
                && current.leaf.until_ms > fleet.now_ms
                && case.record.revocation.is_none()
                && case.names.iter().flatten().all(|name| current.leaf.names.contains(name))
        });
        if let Some(current) = newer {
            let kept = &current.leaf.serial;
            let older = &leaf.serial;
            let event = format!(
                "keeps the certificate with serial {kept}, because the imported \
                 one ({older}) is older"
            );
            self.commit_cert_edits(caller, |_, _| Ok(vec![edit])).await?;
            context.emit_event(&slot.name, &event);
            return self.cert_to_api(&slot.name).await;
        }

        let event = format!("was imported by {}: serial {}", caller.actor().who, leaf.serial);
        let (key, material) = context
            .vault
            .store_key_and_chain(&case, KeyAndChain { key, chain: pem })
            .await
            .map_err(failed_error)?;
        let issued =
            case.issued_entry(leaf, Key { kind: None, ..key }, Source::Imported, fleet.now_ms);
        let edits = vec![edit, slot.edit([Entry::Issued(issued.into(), material)])];
        self.commit_cert_edits(caller, |_, _| Ok(edits)).await?;
        context.emit_event(&slot.name, &event);
        self.cert_to_api(&slot.name).await
    }
}
