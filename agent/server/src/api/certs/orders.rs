//! Shows, adds, plans, renews, revokes and removes certificates.

use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::certs::{
    Cert, Dropped, GetCert, ListCerts, OrderCert, Plan, PlanCert, RemoveCert, RevokeCert, SetCert,
};
use peerage_api::settings::Fields;
use peerage_base::task::spawn_blocking;
use peerage_certs_proto::{
    CERTS, Catalog, Entry, Fleet, Issuer, Outcome, Revocation, Shape, Slot, Source, Spec,
};
use tokio::time::timeout;

use super::documents::not_found_error;
use super::draft::{Draft, Purpose};
use crate::api::failure::{
    bad_request, failed_error, refused_error, require_membership, resolve_error_to_api,
    write_error_to_api,
};
use crate::api::{Agent, List, Serve};

/// Maximum number of nodes in a plan.
const PLAN_NODES_MAX: u32 = 10_000;

/// How long a revoke request waits for the nodes to finish.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(70);

impl Serve<ListCerts> for Agent {
    async fn serve(&self, _: &Caller, _: ListCerts) -> ApiResult<List<Cert>> {
        let Some(context) = self.certs.context() else { return Ok(List::from_vec(Vec::new())) };
        let documents = self.documents_without_secrets(CERTS.to_owned()).await?;
        let fleet = context.fleet();
        let blocked_orders = fleet.blocked_orders();
        let known = documents.into_iter().filter(|(name, _)| is_in_catalog(&fleet, name));
        let mut certs = Vec::from_iter(known.map(|(name, fields)| {
            let mut cert = Cert::of(&fleet, &blocked_orders, &name, fields);
            cert.instances.truncate(1);
            cert
        }));
        certs.sort_by_key(|cert| cert.until_ms);
        Ok(List::from_vec(certs))
    }
}

impl Serve<GetCert> for Agent {
    async fn serve(&self, _: &Caller, GetCert { name }: GetCert) -> ApiResult<Cert> {
        self.cert_to_api(&name).await
    }
}

impl Serve<SetCert> for Agent {
    async fn serve(&self, caller: &Caller, request: SetCert) -> ApiResult<Cert> {
        let SetCert { name, fields, unset } = request;
        let fleet = self.cert_context()?.fleet();
        let cert = name.clone();
        let policy = self.sign_in.rights().policy();
        let requester = caller.clone();
        self.commit_cert_edits(caller, move |replica, _| {
            let draft = Draft::new(replica, &fleet, &cert, (fields, &unset), Purpose::Write)?;
            let before = fleet.catalog.spec(&cert).ok();
            Ok(vec![draft.authorize_host_effects(before, &policy, &requester)?.edit])
        })
        .await?;
        self.cert_to_api(&name).await
    }
}

impl Serve<PlanCert> for Agent {
    async fn serve(&self, _: &Caller, request: PlanCert) -> ApiResult<Plan> {
        let PlanCert { name, fields, count } = request;
        if count.is_some_and(|count| count > PLAN_NODES_MAX) {
            let message = format!("a certificate plan can cover at most {PLAN_NODES_MAX} nodes");
            return Err(bad_request(message).at("count"));
        }
        let fleet = self.cert_context()?.fleet();
        let membership = require_membership(&self.node)?;
        let (cleared, fields): (Fields, Fields) =
            fields.into_iter().partition(|(_, value)| value.is_null());
        let unset = Vec::from_iter(cleared.into_keys());
        let drafted = membership.replica.read(move |replica| {
            (Draft::new(replica, &fleet, &name, (fields, &unset), Purpose::Plan), fleet, name)
        });
        let (draft, fleet, name) = drafted.await.map_err(write_error_to_api)?;
        let spec = draft?.spec;
        let plan = spawn_blocking(move || fleet.plan(&name, &spec, count)).await;
        let plan = plan.map_err(|error| failed_error(error.to_string()))?;
        plan.map_err(refused_error)
    }
}

impl Serve<OrderCert> for Agent {
    async fn serve(&self, caller: &Caller, request: OrderCert) -> ApiResult<Cert> {
        let OrderCert { name, renew, on } = request;
        let context = self.cert_context()?;
        let fleet = context.fleet();
        let (spec, slots) = find_spec_and_slots(&fleet, &name, on.as_deref())?;
        if spec.disable {
            return Err(refused_error(format!("the certificate {name} is disabled"))
                .hint(format!("enable it with `peerage cert add {name} disable=false`")));
        }
        if renew && spec.issuer == Issuer::Manual {
            return Err(refused_error(format!("the certificate {name} has no CA to renew it"))
                .hint(format!("import a new one, or run `peerage cert add {name} --ca ACCOUNT`")));
        }
        // Use a timestamp after all earlier requests, which may come from a node whose clock is
        // ahead.
        let earlier = slots
            .iter()
            .filter_map(|slot| fleet.case(slot))
            .map(|case| case.renewal_requested_ms());
        let at_ms = earlier.map(|at_ms| at_ms.saturating_add(1)).fold(fleet.now_ms, u64::max);
        // With `on`, `slots` holds only that node's slot.
        let node = if on.is_some() { slots.first().and_then(|slot| slot.node) } else { None };
        let slot = Slot { name: name.clone(), node };
        let edit = slot.edit([if renew { Entry::Renew(at_ms) } else { Entry::Retry(at_ms) }]);
        self.commit_cert_edits(caller, |_, _| Ok(vec![edit])).await?;
        if renew {
            let event = format!("is renewed at the request of {}", caller.actor().who);
            context.emit_event(&name, &event);
        }
        self.cert_to_api(&name).await
    }
}

impl Serve<RevokeCert> for Agent {
    async fn serve(&self, caller: &Caller, request: RevokeCert) -> ApiResult<Cert> {
        let RevokeCert { name, reason, on } = request;
        let context = self.cert_context()?;
        let fleet = context.fleet();
        let (spec, slots) = find_spec_and_slots(&fleet, &name, on.as_deref())?;
        let revocable = slots.into_iter().filter_map(|slot| {
            let issued = fleet.catalog.record(&slot).issued.as_ref()?;
            let has_ca = match issued.source {
                Source::Acme { .. } => true,
                Source::Imported => spec.account().is_some(),
                Source::Internal { .. } => false,
            };
            let serial = issued.leaf.serial.clone();
            let revocation = Revocation { serial, reason: reason as u8, outcome: Outcome::Asked };
            has_ca.then_some((slot, revocation))
        });
        let revocations: Vec<_> = revocable.collect();
        if revocations.is_empty() {
            return Err(refused_error(format!(
                "{name} has no issued certificate that can be revoked through ACME"
            ))
            .hint(
                "the internal CA cannot revoke certificates: renew the certificate, or run \
                 `peerage ca rotate`",
            ));
        }

        let edits = revocations
            .iter()
            .map(|(slot, revocation)| slot.edit([Entry::Revocation(revocation.clone())]))
            .collect();
        self.commit_cert_edits(caller, |_, _| Ok(edits)).await?;
        let event = format!("is to be revoked at the request of {}", caller.actor().who);
        context.emit_event(&name, &event);

        let answered = context.wait_for_state(|fleet| {
            !revocation_outcomes(fleet, &revocations).contains(&Outcome::Asked)
        });
        timeout(REVOKE_TIMEOUT, answered).await.map_err(|_| {
            failed_error(format!("{name} is not revoked yet"))
                .hint("its node keeps retrying while this certificate is valid")
        })?;
        for outcome in revocation_outcomes(&context.fleet(), &revocations) {
            if let Outcome::Failed(why) = outcome {
                return Err(failed_error(format!("{name} was not revoked: {why}")));
            }
        }
        self.cert_to_api(&name).await
    }
}

fn revocation_outcomes(fleet: &Fleet, revocations: &[(Slot, Revocation)]) -> Vec<Outcome> {
    let recorded =
        revocations.iter().filter_map(|(slot, _)| fleet.catalog.record(slot).revocation.clone());
    recorded.map(|revocation| revocation.outcome).collect()
}

impl Serve<RemoveCert> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveCert) -> ApiResult<Dropped> {
        self.remove_document(caller, CERTS, request.name).await
    }
}

impl Agent {
    pub(super) async fn cert_to_api(&self, name: &str) -> ApiResult<Cert> {
        let fields = self.documents_without_secrets(format!("{CERTS}{name}")).await?.remove(name);
        let fleet = self.cert_context()?.fleet();
        let fields = fields.filter(|_| is_in_catalog(&fleet, name));
        let fields = fields.ok_or_else(|| not_found_error(CERTS, name))?;
        Ok(Cert::of(&fleet, &fleet.blocked_orders(), name, fields))
    }
}

/// Returns whether the certificate catalog contains this name. The catalog is updated only once a
/// replicated document is on disk, so a new certificate is hidden until then instead of being shown
/// as failing.
fn is_in_catalog(fleet: &Fleet, name: &str) -> bool {
    fleet.catalog.specs.contains_key(name)
}

/// Returns a certificate's spec and its slots. A slot identifies one issued copy, either shared or
/// for one node. If `on` names a node, only that node's slot is returned.
fn find_spec_and_slots<'f>(
    fleet: &'f Fleet,
    name: &str,
    on: Option<&str>,
) -> ApiResult<(&'f Spec, Vec<Slot>)> {
    fleet.catalog.specs.get(name).ok_or_else(|| not_found_error(CERTS, name))?;
    let spec = fleet.catalog.spec(name).map_err(refused_error)?;
    let Some(on) = on else { return Ok((spec, Catalog::slots(name, spec, &fleet.roster))) };
    let member = fleet.roster.resolve(on).map_err(|error| resolve_error_to_api(&error))?;
    if spec.shape == Shape::Shared || !spec.is_for(member, &fleet.roster) {
        return Err(refused_error(format!(
            "{} does not have its own copy of the certificate {name}",
            member.name
        )));
    }
    Ok((spec, vec![Slot { name: name.to_owned(), node: Some(member.id) }]))
}
