//! Registers ACME accounts and rolls over their keys.
//!
//! A key is stored in the settings before the CA learns of it, so any node can finish the operation
//! by asking the CA which key is valid.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_access_proto::approval::{Author, approval_record_edits};
use peerage_certs_proto::{ACCOUNTS, Account, CaRequestKind, KeyType};
use peerage_cluster::secrets::Sealer;
use peerage_crdt::{Actor, Edit, Field, Path, Replica};
use peerage_node::replica::{AcknowledgedWrite, Edits};
use peerage_settings::is_secret;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{CertContext, CertError, x509};
use crate::acme::{AccountKey, AcmeError, Client, ExternalAccountBinding};
use crate::approval::check_secret_destination;

/// Timeout for the online members to confirm that they have stored a new account key.
const RECEIPTS_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_ORDERS_TIMEOUT: Duration = Duration::from_secs(90);

impl CertContext {
    /// Decrypts the key of an account.
    pub async fn account_key(
        &self,
        name: &str,
        account: &Account,
    ) -> Result<AccountKey, CertError> {
        let pem = self.decrypt_secret(&account_path(name), "key", account.key.as_ref()).await?;
        AccountKey::read(&pem)
    }

    /// Opens a session with an account's CA.
    pub async fn client(&self, name: &str) -> Result<Client, CertError> {
        let account = self.find_account_settings(name)?;
        self.client_with_key(name, &account, self.account_key(name, &account).await?).await
    }

    async fn client_with_key(
        &self,
        name: &str,
        account: &Account,
        key: AccountKey,
    ) -> Result<Client, CertError> {
        let account_name = name.to_owned();
        let expected = account.clone();
        check_secret_destination(
            &self.membership,
            account_path(name),
            Vec::new(),
            move |catalog| {
                catalog.account(&account_name).is_ok_and(|current| has_same_ca(current, &expected))
            },
        )
        .await?;
        let session = self.outside.session(account.ca.as_deref());
        let mut client = Client::open(session, &account.directory, key).await?;
        client.account.clone_from(&account.url);
        Ok(client)
    }

    /// Completes an account's pending registration and key rollover, unless the CA has requested a
    /// pause.
    pub async fn reconcile_account(&self, name: &str) -> Result<(), CertError> {
        let _guard = self.account_lock.lock().await;
        if self.find_account_settings(name)?.has_pending_setup()
            && let Some((_, message)) = self.fleet().pause_of(name, CaRequestKind::Account)
        {
            return Err(CertError::Account(format!("requests to the CA are paused: {message}")));
        }
        let result = self.complete_account_setup(name).await;
        if let Err(error) = &result {
            self.record_pause(name, CaRequestKind::Account, error).await?;
        }
        result
    }

    /// Records the pause that the CA requests in `error`, so that all nodes respect it.
    pub(super) async fn record_pause(
        &self,
        name: &str,
        kind: CaRequestKind,
        error: &CertError,
    ) -> Result<(), CertError> {
        let CertError::Ca(error) = error else { return Ok(()) };
        let Some(wait) = error.retry_delay() else { return Ok(()) };
        let name = name.to_owned();
        let message = error.to_string();
        self.commit_edits(move |_, fleet| {
            Some(vec![fleet.pause_edit(&name, kind, wait, &message)?])
        })
        .await?;
        Ok(())
    }

    async fn complete_account_setup(&self, name: &str) -> Result<(), CertError> {
        let account = self.find_account_settings(name)?;
        if account.key.is_none() {
            let key = x509::generate(KeyType::P256)?;
            self.update_account(name, &account, [("key", Some(key))]).await?;
        }
        // Finish a key rollover before registering. Otherwise the old key could be registered again
        // after the CA has accepted the new one.
        if account.next_key.is_some() {
            self.roll_over_key(name, &self.find_account_settings(name)?).await?;
        }
        let latest = self.find_account_settings(name)?;
        if latest.url.is_none() {
            self.register_account(name, &latest).await?;
        }
        Ok(())
    }

    /// Checks after `error` whether the CA still knows the account's key under the stored URL. If
    /// not, clears the URL so that the account is registered again. This happens if the CA lost the
    /// account, or if both sides of a partition wrote it.
    pub(super) async fn repair_account(
        &self,
        name: &str,
        account: &Account,
        error: &AcmeError,
    ) -> Result<(), CertError> {
        let may_be_unknown_account = ["accountDoesNotExist", "malformed", "unauthorized"]
            .iter()
            .any(|kind| error.is_problem(kind));
        if may_be_unknown_account
            && let Ok(mut client) = self.client(name).await
            && client.find_account().await.is_ok_and(|url| url != account.url)
        {
            return self.update_account(name, account, [("url", None)]).await;
        }
        Ok(())
    }

    async fn register_account(&self, name: &str, account: &Account) -> Result<(), CertError> {
        let mut client = self.client(name).await?;
        if let (None, Some(terms)) = (&account.terms, &client.directory.meta.terms_of_service) {
            let how = format!("to agree, run `peerage acme account add {name} --agree-tos`");
            return Err(CertError::Account(format!(
                "nobody has agreed to the terms at {terms}: {how}"
            )));
        }
        let mut binding = None;
        if let Some(id) = &account.eab_kid {
            let key = self
                .decrypt_secret(&account_path(name), "eab-hmac-key", account.eab_hmac_key.as_ref())
                .await?;
            binding = Some(ExternalAccountBinding::new(id, &key)?);
        }
        let url = client.register(&account.contact, binding).await?;
        self.update_account(name, account, [("url", Some(url))]).await
    }

    async fn roll_over_key(&self, name: &str, account: &Account) -> Result<(), CertError> {
        let key =
            self.decrypt_secret(&account_path(name), "next-key", account.next_key.as_ref()).await?;
        let mut new_client = self.client_with_key(name, account, AccountKey::read(&key)?).await?;
        match self.change_key_at_ca(name, &mut new_client).await {
            Ok(()) => {
                self.update_account(name, account, [("key", Some(key)), ("next-key", None)]).await
            }
            Err(CertError::Ca(refusal)) if !refusal.is_transient() => {
                // Discard the new key only if the CA confirms that it does not know it.
                if new_client.find_account().await?.is_none() {
                    self.update_account(name, account, [("next-key", None)]).await?;
                }
                Err(refusal.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Makes the key of `new_client` the account's key at the CA, unless it already is.
    async fn change_key_at_ca(&self, name: &str, new_client: &mut Client) -> Result<(), CertError> {
        if new_client.find_account().await?.is_some() {
            return Ok(());
        }
        // Replicate first: if this node failed after the change, the only valid key would be lost.
        self.replicate_next_key(name).await?;
        let orders_ended = self.wait_for_state(|fleet| !fleet.has_open_orders(name));
        if timeout(OPEN_ORDERS_TIMEOUT, orders_ended).await.is_err() {
            return Err(CertError::Account("the account still has open orders".to_owned()));
        }
        match self.client(name).await?.change_key(&new_client.key).await {
            // Fail only if the CA does not know the new key. The change can succeed despite an
            // error, if the reply was lost or another node did it first.
            Err(error) if new_client.find_account().await?.is_none() => Err(CertError::Ca(error)),
            _ => Ok(()),
        }
    }

    /// Waits until all online members have stored the new key.
    async fn replicate_next_key(&self, name: &str) -> Result<(), CertError> {
        let name = name.to_owned();
        let members = &self.membership.members;
        let wants_receipts = true;
        let transaction =
            self.membership.replica.transact(Actor::agent(), wants_receipts, move |replica, _| {
                rewrite_next_key(replica, &name).map(|edits| ((), edits)).ok_or(())
            });
        let Ok(((), AcknowledgedWrite { receipts: Some(receipts), .. })) = transaction.await else {
            return Err(CertError::Account(
                "the certificate's new key cannot be sent to the members".to_owned(),
            ));
        };
        let deadline = Instant::now() + RECEIPTS_TIMEOUT;
        receipts
            .wait_for_confirmations(deadline, |confirmed| members.alive().is_subset(confirmed))
            .await;
        match members.alive().difference(&receipts.nodes()).next() {
            Some(node) => Err(CertError::Account(format!(
                "{} lacks the new key",
                members.roster().name_of(node)
            ))),
            None => Ok(()),
        }
    }

    /// Sets and unsets fields of an account. Does nothing if its keys, URL or CA no longer match
    /// `expected`.
    async fn update_account<const N: usize>(
        &self,
        name: &str,
        expected: &Account,
        fields: [(&'static str, Option<String>); N],
    ) -> Result<(), CertError> {
        let name = name.to_owned();
        let expected = expected.clone();
        let written = self.commit_edits(move |replica, fleet| {
            let current = fleet.catalog.account(&name).ok()?;
            if (&current.key, &current.next_key, &current.url)
                != (&expected.key, &expected.next_key, &expected.url)
                || !has_same_ca(current, &expected)
            {
                return None;
            }

            let path = Path::setting(&account_path(&name)).ok()?;
            let mut edit = Edit::default();
            let mut sealer = Sealer::new(replica, &fleet.roster);
            let mut supplied = BTreeSet::new();
            for (field, text) in fields {
                let field = Field::named(field).ok()?;
                let Some(mut value) = text.map(Value::from) else {
                    edit.unset.insert(field);
                    continue;
                };
                if is_secret(path.as_str(), field.as_str()) {
                    value = sealer.seal(&path, &field, &value, &mut rand::rng());
                    supplied.insert((path.clone(), field.clone()));
                }
                edit.set.insert(field, value);
            }
            let edits = with_approval_records(replica, (path, edit), &supplied)?;
            Some(edits.into_iter().chain(sealer.into_new_epoch()).collect())
        });
        written.await.map(drop)
    }

    fn find_account_settings(&self, name: &str) -> Result<Account, CertError> {
        Ok(self.fleet().catalog.account(name)?.clone())
    }
}

fn has_same_ca(a: &Account, b: &Account) -> bool {
    (&a.directory, &a.ca) == (&b.directory, &b.ca)
}

/// Returns the edits that write an account's next key again, so that the members acknowledge it.
fn rewrite_next_key(replica: &Replica, name: &str) -> Option<Edits> {
    let path = Path::setting(&account_path(name)).ok()?;
    let value = replica.document(&path)?.value("next-key")?.clone();
    let set = [(Field::named("next-key").ok()?, value)].into();
    with_approval_records(replica, (path, Edit { set, ..Edit::default() }), &BTreeSet::new())
}

/// Returns `edit` together with the records that approve the destination of its secrets. The agent
/// approves only the secrets listed in `supplied`.
fn with_approval_records(
    replica: &Replica,
    edit: (Path, Edit),
    supplied: &BTreeSet<(Path, Field)>,
) -> Option<Edits> {
    let name = Actor::agent().who;
    let author = Author {
        name: &name,
        can_read_secrets: &|_| false,
        can_read_secrets_below: &|_| false,
        supplied,
        is_revert: false,
    };
    let mut edits = vec![edit];
    edits.extend(approval_record_edits(replica, &edits, author).ok()?);
    Some(edits)
}

fn account_path(name: &str) -> String {
    format!("{ACCOUNTS}{name}")
}
