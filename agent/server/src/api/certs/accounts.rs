//! Handlers for ACME accounts.

use peerage_access_proto::Caller;
use peerage_api::certs::{
    AccountState, AcmeAccount, AddAccount, DeactivateAccount, Dropped, GetAccount, ListAccounts,
    RemoveAccount, RolloverAccount, UpdateAccount,
};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_certs::acme::{AccountKey, AcmeError, Client, ExternalAccountBinding};
use peerage_certs::{CertError, x509};
use peerage_certs_proto::{
    ACCOUNTS, Account, DIRECTORIES, KeyType, check_ca_is_open, open_directories,
};
use serde_json::{Value, json};

use super::documents::{document_path, json_to_edit, not_found_error};
use crate::api::agent::run_to_completion;
use crate::api::failure::{
    bad_request, failed_error, read_replica, refused_error, require_membership,
};
use crate::api::{Agent, List, Serve};

/// Error hint for when the account key has been stored but the CA has not responded.
const RETRY_HINT: &str = "the nodes keep retrying: `peerage acme account list` shows the status";

impl Serve<ListAccounts> for Agent {
    async fn serve(&self, caller: &Caller, _: ListAccounts) -> ApiResult<List<AcmeAccount>> {
        let mut accounts = Vec::new();
        if let Some(context) = self.certs.context() {
            for name in context.fleet().catalog.accounts.keys() {
                accounts.extend(self.account_to_api(caller, name).await.ok());
            }
        }
        Ok(List::from_vec(accounts))
    }
}

impl Serve<GetAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: GetAccount) -> ApiResult<AcmeAccount> {
        self.account_to_api(caller, &request.name).await
    }
}

impl Serve<AddAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: AddAccount) -> ApiResult<AcmeAccount> {
        let context = self.cert_context()?;
        let name = request.name.clone();
        document_path(ACCOUNTS, &name).at_field("name")?;
        let before = self.acme_account(&name).ok();
        let directory = resolve_directory_url(&request, before.as_ref())?;
        let before = before.unwrap_or_default();
        match (&request.eab_kid, &request.eab_hmac_key) {
            (Some(id), Some(key)) => drop(
                ExternalAccountBinding::new(id, key).map_err(bad_request).at_field("eab_kid")?,
            ),
            (None, None) => {}
            _ => {
                return Err(bad_request("an external account binding needs a key ID and a key")
                    .at("eab_kid"));
            }
        }

        // Read the CA's directory, and check the request against its requirements.
        let key = x509::generate(KeyType::P256).map_err(failed_error)?;
        let session = context.outside.session(request.ca.as_deref().or(before.ca.as_deref()));
        let account_key = AccountKey::read(&key).map_err(failed_error)?;
        let client = Client::open(session, &directory, account_key).await.map_err(|error| {
            let field = if matches!(error, AcmeError::Untrusted(_)) { "ca" } else { "directory" };
            failed_error(format!("{directory}: {error}")).at(field)
        });
        let meta = client?.directory.meta;
        if let Some(terms) = &meta.terms_of_service
            && !request.agree
            && before.terms.is_none()
        {
            let message = format!("the CA requires you to agree to its terms: {terms}");
            return Err(ApiError::new(ErrorCode::NeedsForce, message)
                .hint("read them, and pass --agree-tos"));
        }
        if meta.external_account_required && request.eab_kid.is_none() && before.eab_kid.is_none() {
            return Err(refused_error("this CA requires an external account binding (EAB)")
                .hint(
                    "get a key ID and a key from the CA, and pass them with --eab-kid and \
                     --eab-hmac-key",
                )
                .at("eab_kid"));
        }

        // Store the account before it is registered, so that its key cannot be lost.
        let is_unregistered = before.url.is_none();
        let is_new = before.directory.is_empty();
        // If the terms of service have no HTTP URL (the pebble test CA uses a `data:` URL), record
        // the URL of the ACME directory instead.
        let tos_url = meta.terms_of_service.filter(|_| request.agree);
        let tos_url =
            tos_url.map(|url| if url.starts_with("http") { url } else { directory.clone() });
        let contact =
            Some(request.contact).filter(|contact| is_unregistered && !contact.is_empty());
        let mut edit = json_to_edit(json!({
            "directory": directory,
            "ca": request.ca,
            "contact": contact,
            "tos_url": tos_url,
            "eab-kid": request.eab_kid.filter(|_| is_unregistered),
            "eab-hmac-key": request.eab_hmac_key.filter(|_| is_unregistered),
            "key": key,
        }))?;
        let path = document_path(ACCOUNTS, &name)?;
        self.commit_cert_edits(caller, move |replica, _| {
            // A null above keeps the stored value.
            edit.unset.clear();
            // An account keeps its first key.
            if replica.document(&path).is_some_and(|document| document.value("key").is_some()) {
                edit.set.remove("key");
            }
            Ok(vec![(path, edit)])
        })
        .await?;

        // Register it. A new account that the CA refuses is removed again.
        match context.reconcile_account(&name).await {
            Ok(()) => Ok(self.account_to_api(caller, &name).await?),
            Err(CertError::Ca(error)) if !error.is_transient() && is_new => {
                self.remove_document(caller, ACCOUNTS, name).await?;
                Err(failed_error(error))
            }
            Err(error) => Err(failed_error(error).hint(RETRY_HINT)),
        }
    }
}

/// Returns the ACME directory URL for a request, resolving the names of well-known CAs.
fn resolve_directory_url(request: &AddAccount, before: Option<&Account>) -> ApiResult<String> {
    let name_or_url =
        request.directory.as_deref().or(before.map(|account| account.directory.as_str()));
    let (default_name, _) = DIRECTORIES[0];
    let name_or_url = name_or_url.unwrap_or(default_name);
    let url = DIRECTORIES
        .iter()
        .find(|(name, _)| *name == name_or_url)
        .map_or(name_or_url, |(_, url)| url);
    if !url.starts_with("https://") {
        let known = Vec::from_iter(open_directories()).join(", ");
        let message = format!("unknown CA {url:.80}: use one of {known}, or an https:// URL");
        return Err(bad_request(message).at("directory"));
    }
    check_ca_is_open(url).map_err(bad_request).at_field("directory")?;
    if before.is_some_and(|account| account.directory != url || account.deactivated) {
        let name = &request.name;
        let message = format!("the account {} is deactivated, or belongs to another CA", name);
        let hint = "choose another name, or remove that account first";
        return Err(refused_error(message).hint(hint).at("name"));
    }
    Ok(url.to_owned())
}

impl Serve<UpdateAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: UpdateAccount) -> ApiResult<AcmeAccount> {
        let UpdateAccount { name, contact } = request;
        let mut client = self.open_acme_client(&name).await?;
        let agent = self.clone();
        let caller = caller.clone();
        run_to_completion(async move {
            client.set_contact(&contact).await.map_err(failed_error)?;
            let contact = Some(contact).filter(|contact| !contact.is_empty());
            agent.update_account_fields(&caller, &name, json!({"contact": contact})).await
        })
        .await
    }
}

impl Serve<RolloverAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: RolloverAccount) -> ApiResult<AcmeAccount> {
        let context = self.cert_context()?;
        let name = request.name;
        if self.acme_account(&name)?.next_key.is_none() {
            let fleet = context.fleet();
            if 2 * fleet.present().count() < fleet.roster.count() {
                return Err(refused_error(
                    "most members are unreachable, and would be left with a key that no longer \
                     works",
                )
                .hint("wait for them, or remove the ones that are permanently gone"));
            }
            let offered = self.open_acme_client(&name).await?.directory.key_change;
            offered.ok_or_else(|| {
                refused_error("this CA does not support key rollover: add another account")
            })?;
            let key = x509::generate(KeyType::P256).map_err(failed_error)?;
            let path = document_path(ACCOUNTS, &name)?;
            let edit = json_to_edit(json!({"next-key": key}))?;
            // If a concurrent request has already stored a replacement key, keep that one: the CA
            // might already have accepted it.
            self.commit_cert_edits(caller, move |replica, _| {
                let next_key =
                    replica.document(&path).and_then(|document| document.value("next-key"));
                if next_key.is_some() {
                    return Ok(Vec::new());
                }
                Ok(vec![(path, edit)])
            })
            .await?;
        }

        let old_key = self.acme_account(&name)?.key;
        let settled = context.reconcile_account(&name).await;
        let after = self.acme_account(&name)?;
        match settled {
            Err(error) if after.next_key.is_some() => Err(failed_error(error).hint(RETRY_HINT)),
            Err(error) => Err(failed_error(error).hint("the account's key was not changed")),
            Ok(()) if after.key == old_key => Err(failed_error("the CA rejected the new key")),
            Ok(()) => self.account_to_api(caller, &name).await,
        }
    }
}

impl Serve<DeactivateAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: DeactivateAccount) -> ApiResult<AcmeAccount> {
        let name = request.name;
        let mut client = self.open_acme_client(&name).await?;
        let agent = self.clone();
        let caller = caller.clone();
        run_to_completion(async move {
            client.deactivate().await.map_err(failed_error)?;
            agent.update_account_fields(&caller, &name, json!({"deactivated": true})).await
        })
        .await
    }
}

impl Serve<RemoveAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveAccount) -> ApiResult<Dropped> {
        self.remove_document(caller, ACCOUNTS, request.name).await
    }
}

impl Agent {
    fn acme_account(&self, name: &str) -> ApiResult<Account> {
        let catalog = self.cert_context()?.fleet().catalog;
        catalog.accounts.get(name).ok_or_else(|| not_found_error(ACCOUNTS, name))?;
        catalog.account(name).cloned().map_err(refused_error)
    }

    /// Opens an ACME client for an account, which must be valid.
    async fn open_acme_client(&self, name: &str) -> ApiResult<Client> {
        match account_state(&self.acme_account(name)?) {
            AccountState::Valid => self.cert_context()?.client(name).await.map_err(failed_error),
            AccountState::Deactivated => {
                Err(refused_error(format!("the account {name} is deactivated")))
            }
            _ => Err(refused_error(format!(
                "the CA has not yet confirmed the key of the account {name}"
            ))
            .hint(RETRY_HINT)),
        }
    }

    async fn update_account_fields(
        &self,
        caller: &Caller,
        name: &str,
        fields: Value,
    ) -> ApiResult<AcmeAccount> {
        let edits = vec![(document_path(ACCOUNTS, name)?, json_to_edit(fields)?)];
        self.commit_cert_edits(caller, |_, _| Ok(edits)).await?;
        self.account_to_api(caller, name).await
    }

    async fn account_to_api(&self, caller: &Caller, name: &str) -> ApiResult<AcmeAccount> {
        let context = self.cert_context()?;
        let account = self.acme_account(name)?;
        let catalog = context.fleet().catalog;
        let path = document_path(ACCOUNTS, name)?;
        // The signed change that wrote `tos_url` records who agreed to the terms.
        let agreement = read_replica(&require_membership(&self.node)?, move |replica| {
            let mut fields = replica.document(&path)?.fields();
            let (.., change) = fields.find(|(field, ..)| field.as_str() == "tos_url")?;
            Some((change.actor.who.clone(), change.stamp().at.wall_ms()))
        })
        .await?;
        let (agreed_by, agreed_ms) = agreement.unzip();
        let key = context.account_key(name, &account).await;
        let visibility = self.visibility_filter(caller);
        let certs = catalog.specs.keys().map(ToString::to_string).filter(|cert| {
            catalog.spec(cert).is_ok_and(|spec| spec.account() == Some(name))
                && visibility.can_read_cert(cert)
        });

        Ok(AcmeAccount {
            name: name.to_owned(),
            state: account_state(&account),
            thumbprint: key.ok().map(|key| key.thumbprint()),
            directory: account.directory,
            url: account.url,
            contact: account.contact,
            terms: account.terms,
            agreed_by,
            agreed_ms,
            eab_kid: account.eab_kid,
            certs: certs.collect(),
        })
    }
}

fn account_state(account: &Account) -> AccountState {
    match account {
        Account { deactivated: true, .. } => AccountState::Deactivated,
        Account { next_key: Some(_), .. } => AccountState::RollingOver,
        _ if account.has_pending_setup() => AccountState::Registering,
        _ => AccountState::Valid,
    }
}
