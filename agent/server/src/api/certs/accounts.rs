//! Handlers for ACME accounts.

use peerage_api::certs::{
    AccountState, AcmeAccount, AddAccount, DeactivateAccount, Dropped, GetAccount, ListAccounts,
    RemoveAccount, RolloverAccount, UpdateAccount,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::Replica;
use peerage_model::access::Caller;
use peerage_model::certs::{ACCOUNTS, Account, DIRECTORIES, KeyType};
use peerage_services::acme::{AccountKey, Client, ExternalAccountBinding};
use peerage_services::certs::{OrderError, x509};
use serde_json::{Value, json};

use super::documents::{bad_request, edit_of, failed, not_found, path_of, refused};
use crate::api::agent::run_to_completion;
use crate::api::failure::{require_membership, write_error};
use crate::api::{Agent, ApiResult, List, Serve};

/// Error hint for when the account key has been stored but the CA has not responded.
const RETRY_HINT: &str = "the nodes keep retrying: `peerage acme account list` shows the status";

impl Serve<ListAccounts> for Agent {
    async fn serve(&self, caller: &Caller, _: ListAccounts) -> ApiResult<List<AcmeAccount>> {
        let mut all = Vec::new();
        if let Some(office) = self.certs.context() {
            for name in office.fleet().catalog.accounts.keys() {
                all.extend(self.account_to_api(caller, name).await.ok());
            }
        }
        Ok(List::from_vec(all))
    }
}

impl Serve<GetAccount> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        GetAccount { name }: GetAccount,
    ) -> ApiResult<AcmeAccount> {
        self.account_to_api(caller, &name).await
    }
}

impl Serve<AddAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: AddAccount) -> ApiResult<AcmeAccount> {
        let (office, name) = (self.cert_context()?, request.name.clone());
        path_of(ACCOUNTS, &name)?;
        let before = self.acme_account(&name).ok();
        let directory = directory_of(&request, before.as_ref())?;
        let before = before.unwrap_or_default();
        match (&request.eab_kid, &request.eab_hmac_key) {
            (Some(id), Some(key)) => {
                drop(ExternalAccountBinding::new(id, key).map_err(bad_request)?)
            }
            (None, None) => {}
            _ => return Err(bad_request("an external account binding takes a key id and a key")),
        }
        let key = x509::generate(KeyType::P256).map_err(failed)?;
        let session = office.outside.session(request.ca.as_deref().or(before.ca.as_deref()));
        let client =
            Client::open(session, &directory, AccountKey::read(&key).map_err(failed)?).await;
        let meta = client.map_err(|error| failed(format!("{directory}: {error}")))?.directory.meta;
        if let (Some(terms), false, None) = (&meta.terms_of_service, request.agree, &before.terms) {
            let message = format!("the CA wants you to agree to its terms: {terms}");
            return Err(ApiError::new(ErrorCode::NeedsForce, message)
                .hint("read them, and say --agree-tos"));
        }
        if meta.external_account_required && request.eab_kid.is_none() && before.eab_kid.is_none() {
            return Err(refused(
                "this CA takes accounts only with an external account binding (EAB)",
            )
            .hint("get a key id and a key from the CA, and give --eab-kid and --eab-hmac-key"));
        }
        let is_new = before.url.is_none();
        // If the terms of service have no HTTP URL (the pebble test CA uses a `data:` URL), record
        // the URL of the ACME directory instead.
        let place = |url: String| if url.starts_with("http") { url } else { directory.clone() };
        let mut edit = edit_of(json!({
            "directory": directory,
            "ca": request.ca,
            "contact": Some(request.contact).filter(|contact| is_new && !contact.is_empty()),
            "tos_url": meta.terms_of_service.filter(|_| request.agree).map(place),
            "eab-kid": request.eab_kid.filter(|_| is_new),
            "eab-hmac-key": request.eab_hmac_key.filter(|_| is_new),
            "key": key,
        }))?;
        let path = path_of(ACCOUNTS, &name)?;
        let first_key_stays = move |replica: &Replica, _: &_| {
            edit.unset.clear();
            if replica.document(&path).is_some_and(|document| document.value("key").is_some()) {
                edit.set.remove("key");
            }
            Ok(vec![(path, edit)])
        };
        self.store(caller, first_key_stays).await?;
        match office.reconcile_account(&name).await {
            Ok(()) => self.account_to_api(caller, &name).await,
            Err(OrderError::Ca(error)) if !error.is_transient() && before.directory.is_empty() => {
                self.drop_document(caller, ACCOUNTS, name).await?;
                Err(failed(error))
            }
            Err(error) => Err(failed(error).hint(RETRY_HINT)),
        }
    }
}

/// Returns the ACME directory URL for a request, resolving the names of well-known CAs.
fn directory_of(request: &AddAccount, before: Option<&Account>) -> ApiResult<String> {
    let given = request.directory.as_deref().or(before.map(|account| account.directory.as_str()));
    let given = given.unwrap_or(DIRECTORIES[0].0);
    let url = DIRECTORIES.iter().find(|(name, _)| *name == given).map_or(given, |(_, url)| url);
    if !url.starts_with("https://") {
        let known = DIRECTORIES.map(|(name, _)| name).join(", ");
        return Err(bad_request(format!(
            "{url:.80} is no CA: name one of {known}, or a URL with https://"
        )));
    }
    if before.is_some_and(|account| account.directory != url || account.deactivated) {
        return Err(refused(format!(
            "the account {} is deactivated or of another CA",
            request.name
        ))
        .hint("take another name, or remove that account first"));
    }
    Ok(url.to_owned())
}

impl Serve<UpdateAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: UpdateAccount) -> ApiResult<AcmeAccount> {
        let UpdateAccount { name, contact } = request;
        let (mut client, agent, caller) =
            (self.acme_client(&name).await?, self.clone(), caller.clone());
        run_to_completion(async move {
            client.set_contact(&contact).await.map_err(failed)?;
            let contact = Some(contact).filter(|contact| !contact.is_empty());
            agent.amend_account(&caller, &name, json!({"contact": contact})).await
        })
        .await
    }
}

impl Serve<RolloverAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: RolloverAccount) -> ApiResult<AcmeAccount> {
        let (office, name) = (self.cert_context()?, request.name);
        if self.acme_account(&name)?.next_key.is_none() {
            let fleet = office.fleet();
            if 2 * fleet.present().count() < fleet.roster.count() {
                return Err(refused(
                    "most members are out of reach, and would be left with a dead key",
                )
                .hint("wait for them, or remove those that are gone"));
            }
            let offered = self.acme_client(&name).await?.directory.key_change;
            offered.ok_or_else(|| refused("this CA changes no keys: add another account"))?;
            let key = x509::generate(KeyType::P256).map_err(failed)?;
            let (path, edit) = (path_of(ACCOUNTS, &name)?, edit_of(json!({"next-key": key}))?);
            // If a concurrent request has already stored a replacement key, keep that one: the CA
            // might already have accepted it.
            let unless_begun = move |replica: &Replica, _: &_| {
                let begun = replica.document(&path).and_then(|document| document.value("next-key"));
                Ok(begun.is_none().then_some((path, edit)).into_iter().collect())
            };
            self.store(caller, unless_begun).await?;
        }
        let old = self.acme_account(&name)?.key;
        let settled = office.reconcile_account(&name).await;
        let now = self.acme_account(&name)?;
        match settled {
            Err(error) if now.next_key.is_some() => Err(failed(error).hint(RETRY_HINT)),
            Err(error) => Err(failed(error).hint("the account keeps its key")),
            Ok(()) if now.key == old => Err(failed("the CA did not take the new key")),
            Ok(()) => self.account_to_api(caller, &name).await,
        }
    }
}

impl Serve<DeactivateAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: DeactivateAccount) -> ApiResult<AcmeAccount> {
        let name = request.name;
        let (mut client, agent, caller) =
            (self.acme_client(&name).await?, self.clone(), caller.clone());
        run_to_completion(async move {
            client.deactivate().await.map_err(failed)?;
            agent.amend_account(&caller, &name, json!({"deactivated": true})).await
        })
        .await
    }
}

impl Serve<RemoveAccount> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveAccount) -> ApiResult<Dropped> {
        self.drop_document(caller, ACCOUNTS, request.name).await
    }
}

impl Agent {
    fn acme_account(&self, name: &str) -> ApiResult<Account> {
        let catalog = self.cert_context()?.fleet().catalog;
        catalog.accounts.get(name).ok_or_else(|| not_found(ACCOUNTS, name))?;
        catalog.account(name).cloned().map_err(refused)
    }

    /// Opens an ACME client for an account, which must be valid.
    async fn acme_client(&self, name: &str) -> ApiResult<Client> {
        match state(&self.acme_account(name)?) {
            AccountState::Valid => self.cert_context()?.client(name).await.map_err(failed),
            AccountState::Deactivated => Err(refused(format!("the account {name} is deactivated"))),
            _ => {
                Err(refused(format!("the CA has not confirmed the key of {name} yet"))
                    .hint(RETRY_HINT))
            }
        }
    }

    async fn amend_account(
        &self,
        caller: &Caller,
        name: &str,
        fields: Value,
    ) -> ApiResult<AcmeAccount> {
        let edits = vec![(path_of(ACCOUNTS, name)?, edit_of(fields)?)];
        self.store(caller, |_, _| Ok(edits)).await?;
        self.account_to_api(caller, name).await
    }

    async fn account_to_api(&self, caller: &Caller, name: &str) -> ApiResult<AcmeAccount> {
        let (office, account) = (self.cert_context()?, self.acme_account(name)?);
        let (catalog, path) = (office.fleet().catalog, path_of(ACCOUNTS, name)?);
        // The signed change that wrote `tos_url` records who agreed to the terms.
        let agreement = move |replica: &Replica| {
            let mut fields = replica.document(&path)?.fields();
            let (.., change) = fields.find(|(field, ..)| field.as_str() == "tos_url")?;
            Some((change.actor.who.clone(), change.stamp().at.wall_ms()))
        };
        let agreement =
            require_membership(&self.node)?.replica.read(agreement).await.map_err(write_error)?;
        let (agreed_by, agreed_ms) = agreement.unzip();
        let key = office.account_key(name, &account).await;
        let sight = self.visibility(caller);
        let uses = |cert: &String| {
            catalog.spec(cert).is_ok_and(|it| it.account() == Some(name))
                && sight.can_read_cert(cert)
        };
        Ok(AcmeAccount {
            name: name.to_owned(),
            state: state(&account),
            thumbprint: key.ok().map(|key| key.thumbprint()),
            directory: account.directory,
            url: account.url,
            contact: account.contact,
            terms: account.terms,
            agreed_by,
            agreed_ms,
            eab_kid: account.eab_kid,
            certs: catalog.specs.keys().map(ToString::to_string).filter(uses).collect(),
        })
    }
}

fn state(account: &Account) -> AccountState {
    match account {
        Account { deactivated: true, .. } => AccountState::Deactivated,
        Account { next_key: Some(_), .. } => AccountState::RollingOver,
        _ if account.has_pending_setup() => AccountState::Registering,
        _ => AccountState::Valid,
    }
}
