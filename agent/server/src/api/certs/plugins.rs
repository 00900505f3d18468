//! Handlers for ACME challenge plugins, including a test that needs no CA.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_access_proto::Caller;
use peerage_api::certs::{
    AcmePlugin, Dropped, ListPlugins, PluginTest, RemovePlugin, SetPlugin, TestPlugin,
};
use peerage_api::{ApiResult, AtField as _};
use peerage_certs::challenges::Claim;
use peerage_certs_proto::{Challenge, Issuer, PLUGINS, Plugin};
use peerage_types::address::HostName;

use super::documents::{build_edit, document_path, not_found_error};
use crate::api::agent::run_to_completion;
use crate::api::failure::{bad_request, failed_error, refused_error};
use crate::api::{Agent, List, Serve};

/// How long a test waits for its challenge to be visible, in seconds. DNS needs time to propagate,
/// HTTP does not.
const DNS_SECONDS_MAX: u64 = 90;
const HTTP_SECONDS_MAX: u64 = 3;

impl Serve<ListPlugins> for Agent {
    async fn serve(&self, caller: &Caller, _: ListPlugins) -> ApiResult<List<AcmePlugin>> {
        if self.certs.context().is_none() {
            return Ok(List::from_vec(Vec::new()));
        }
        Ok(List::from_vec(self.list_acme_plugins(caller).await?))
    }
}

impl Serve<SetPlugin> for Agent {
    async fn serve(&self, caller: &Caller, request: SetPlugin) -> ApiResult<AcmePlugin> {
        let SetPlugin { name, fields, unset } = request;
        let path = document_path(PLUGINS, &name).at_field("name")?;
        let stored = self.commit_cert_edits(caller, move |replica, _| {
            Ok(vec![(path.clone(), build_edit(replica, &path, fields, &unset)?)])
        });
        stored.await?;
        let mut plugins = self.list_acme_plugins(caller).await?.into_iter();
        plugins.find(|plugin| plugin.name == name).ok_or_else(|| not_found_error(PLUGINS, &name))
    }
}

impl Serve<TestPlugin> for Agent {
    async fn serve(&self, _: &Caller, request: TestPlugin) -> ApiResult<PluginTest> {
        let TestPlugin { name, domain } = request;
        let context = self.cert_context()?;
        let domain = domain.trim_end_matches('.').to_ascii_lowercase();
        let catalog = context.fleet().catalog;
        catalog.plugins.get(name.as_str()).ok_or_else(|| not_found_error(PLUGINS, &name))?;
        let plugin = catalog.plugin(&name).map_err(refused_error)?;
        let host = domain.strip_prefix("*.").filter(|_| plugin.is_dns()).unwrap_or(&domain);
        if host.parse::<std::net::IpAddr>().is_err() {
            host.parse::<HostName>()
                .map_err(|error| bad_request(format!("{domain:.80}: {error}")))?;
        }

        let seconds_max = if plugin.is_dns() { DNS_SECONDS_MAX } else { HTTP_SECONDS_MAX };
        let seconds = seconds_max.min(plugin.validation_delay + plugin.self_check_timeout);
        let check_timeout = Duration::from_secs(seconds);
        let challenges = [Challenge { name: domain.clone(), token: random_token() }];
        let claim = Claim {
            plugin: name,
            names: vec![domain],
            thumbprint: random_token(),
            account_url: String::new(),
            caa_identities: Vec::new(),
        };
        run_to_completion(async move {
            let proof = context.prover.open(claim).await.map_err(failed_error)?;
            let findings = match proof.publish(&challenges).await {
                Ok(()) => Ok(proof.check(&challenges, check_timeout).await),
                Err(why) => Err(failed_error(why)),
            };
            proof.withdraw(&challenges).await;
            proof.close().await;
            let findings = findings?;
            let passed = findings.iter().all(|finding| finding.fault.is_none());
            Ok(PluginTest { passed, findings })
        })
        .await
    }
}

fn random_token() -> String {
    BASE64URL_NOPAD.encode(&rand::random::<[u8; 32]>())
}

impl Serve<RemovePlugin> for Agent {
    async fn serve(&self, caller: &Caller, request: RemovePlugin) -> ApiResult<Dropped> {
        self.remove_document(caller, PLUGINS, request.name).await
    }
}

impl Agent {
    async fn list_acme_plugins(&self, caller: &Caller) -> ApiResult<Vec<AcmePlugin>> {
        let documents = self.documents_without_secrets(PLUGINS.to_owned()).await?;
        let catalog = self.cert_context()?.fleet().catalog;
        let visibility = self.visibility_filter(caller);
        let plugins = documents.into_iter().map(|(name, fields)| {
            let certs = catalog.specs.keys().map(ToString::to_string).filter(|cert| {
                let issuer = catalog.spec(cert).map(|spec| &spec.issuer);
                matches!(issuer, Ok(Issuer::Acme { plugin, .. }) if *plugin == name)
                    && visibility.can_read_cert(cert)
            });
            let certs = certs.collect();
            let challenge = catalog.plugin(&name).map_or("", Plugin::challenge_type).to_owned();
            AcmePlugin { name, challenge, fields, certs }
        });
        Ok(plugins.collect())
    }
}
