//! The cloud-init settings in a VM's spec, and what a clone or a restored VM inherits of them.
//!
//! The *login* is either a user with SSH keys and a password, or a user-data file. Beside a file,
//! the keys are those that the guest still has from earlier settings.

use std::net::IpAddr;

use peerage_guest::vm::{CloudInitDetails, CloudInitOptions, VmId, VmName};
use serde::{Deserialize, Serialize};

use super::history::History;
use super::user_data::{authorized_keys_in, parse_user_data};
use super::validation::{
    check_one_kind_of_login, hash_password, parse_addresses, parse_keys, parse_user,
};
use crate::{Result, fail_at};

/// What cloud-init sets up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudInit {
    pub(super) hostname: String,
    pub(super) user: Option<String>,
    pub(super) ssh_keys: Vec<String>,
    pub(super) password_hash: Option<String>,
    pub(super) user_data: Option<String>,
    pub(super) addresses: Vec<String>,
    pub(super) gateways: Vec<IpAddr>,
    pub(super) dns: Vec<IpAddr>,
    /// Whether the guest is already set up, so that only its network and later changes apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_restored: bool,
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub(super) history: History,
}

impl CloudInit {
    /// Returns the settings of the new VM `name`. For a clone, `source` has the settings of the VM
    /// that is cloned. The clone inherits their DNS servers, gateways and login as defaults, but
    /// no key or password if `options` has a login of its own. It then revokes those of its source.
    pub(crate) fn new(
        name: &VmName,
        options: &CloudInitOptions,
        source: Option<&Self>,
        salt: u128,
    ) -> Result<Self> {
        let is_clone = source.is_some();
        let source = source.cloned().unwrap_or_default();
        check_login_conflicts(options, &source)?;

        let is_other_user = options.user.is_some() && options.user != source.user;
        let has_own_secret = !options.ssh_keys.is_empty() || options.password.is_some();
        let replaces_login = options.user_data.is_some() || is_other_user || has_own_secret;
        let inherited_login = if replaces_login { Self::default() } else { source.clone() };

        let user = match &options.user {
            Some(user) => Some(parse_user(user)?),
            None if options.user_data.is_some() => None,
            None => source.user.clone(),
        };
        let ssh_keys = if options.ssh_keys.is_empty() {
            inherited_login.ssh_keys
        } else {
            parse_keys(&options.ssh_keys)?
        };
        let password_hash = match &options.password {
            Some(password) => Some(hash_password(password, salt)?),
            None => inherited_login.password_hash,
        };
        let user_data = match &options.user_data {
            Some(text) => Some(parse_user_data(text, options.raw_user_data)?),
            None => inherited_login.user_data,
        };
        let mut settings = Self {
            hostname: options.hostname.as_ref().unwrap_or(name).to_string(),
            user,
            ssh_keys,
            password_hash,
            user_data,
            addresses: parse_addresses(options)?,
            dns: source.dns.clone(),
            ..Self::default()
        };
        settings.set_gateways(&options.gateways, &source)?;
        settings.set_dns(&options.dns, &source);

        // The history lets the boothook remove the source's login from the cloned disk.
        settings.history =
            source.history.of_clone(&source.authorized_keys(), &settings.authorized_keys());
        let history = &mut settings.history;
        if is_clone && replaces_login {
            // An empty name stands for the image's default user.
            history.source_user = Some(source.user.unwrap_or_default());
            history.is_password_cleared =
                settings.password_hash.is_none() && source.password_hash.is_some();
        } else {
            // The source may never have booted, and so still have the login of its own source.
            if source.user.is_some() {
                history.source_user = source.history.source_user;
            }
            history.is_password_cleared = source.history.is_password_cleared;
        }
        Ok(settings)
    }

    /// Returns the settings for a restored VM. cloud-init takes the VM for a new instance, and so
    /// applies the new MAC addresses. It must not repeat the rest of the setup, which could
    /// overwrite the restored data. `saved_id` is the UUID of the VM that was backed up.
    pub(crate) fn restored(mut self, saved_id: &VmId) -> Self {
        self.history.add_earlier_id(saved_id);
        // The guest would take this for its first boot as a clone, and lose its password.
        self.history.source_user = None;
        if self.user_data.is_some() {
            self.history.forget_login_changes();
        }
        Self { is_restored: true, ..self }
    }

    /// Returns these settings with the login of `current`, for a container that goes back in time.
    pub(crate) fn with_login_of(&self, current: &Self) -> Self {
        Self {
            ssh_keys: current.ssh_keys.clone(),
            password_hash: current.password_hash.clone(),
            history: current.history.clone(),
            ..self.clone()
        }
    }

    /// Returns the lines of the SSH keys that cloud-init authorizes, also through the user-data.
    pub(super) fn authorized_keys(&self) -> Vec<String> {
        let mut keys = self.ssh_keys.clone();
        keys.extend(self.user_data.as_deref().and_then(authorized_keys_in).unwrap_or_default());
        keys
    }

    /// Returns the Base64 of the keys that were revoked after the revision of `old`.
    pub(crate) fn keys_revoked_since(&self, old: &Self) -> Vec<&str> {
        let keys = self.history.revoked_keys.iter();
        keys.filter(|key| key.revision > old.history.revision).map(|key| &*key.base64).collect()
    }

    /// Returns whether a key or the password of the earlier settings `old` is no longer valid.
    pub(crate) fn revokes_login_of(&self, old: &Self) -> bool {
        !self.keys_revoked_since(old).is_empty()
            || (old.password_hash.is_some() && self.password_hash != old.password_hash)
    }

    /// Returns whether these are the settings of a clone that has a login of its own.
    pub(crate) fn replaces_login_of_source(&self) -> bool {
        self.history.source_user.is_some()
    }

    /// Sets the password, if `hash` has the form of crypt(3). Otherwise returns `None`.
    pub(crate) fn set_password_hash(&mut self, hash: &str) -> Option<()> {
        const HASH_BYTES_MAX: usize = 256;
        let is_hash = hash.starts_with('$')
            && hash.len() <= HASH_BYTES_MAX
            && hash.chars().all(|c| c.is_ascii_alphanumeric() || "$./=+".contains(c));
        if !is_hash {
            return None;
        }
        self.password_hash = Some(hash.to_owned());
        Some(())
    }

    /// Returns whether the guest's login has a change that cloud-init's modules do not make. They do lock
    /// the password of the user that a clone shares with its source.
    pub(crate) fn has_boothook_login_change(&self) -> bool {
        let own_user = self.user.as_deref().unwrap_or_default();
        self.history.ssh_password > 0
            || self.history.source_user.as_ref().is_some_and(|user| user != own_user)
    }

    pub(crate) fn has_history(&self) -> bool {
        !self.history.is_empty()
    }

    /// Returns whether the settings were changed after the VM was created.
    pub fn was_changed(&self) -> bool {
        self.history.revision > 0
    }

    pub(crate) fn password_hash(&self) -> Option<&str> {
        self.password_hash.as_deref()
    }

    /// Returns whether the host name differs from that of `old`, or was given again since.
    pub(crate) fn renews_hostname(&self, old: &Self) -> bool {
        self.hostname != old.hostname || self.history.hostname > old.history.hostname
    }

    /// Returns whether the SSH keys must be written again.
    pub(crate) fn renews_keys(&self, old: &Self) -> bool {
        self.ssh_keys != old.ssh_keys || self.history.ssh_keys > old.history.ssh_keys
    }

    /// Returns whether the password differs from that of `old`, or was cleared since.
    pub(crate) fn renews_password(&self, old: &Self) -> bool {
        let is_cleared = self.history.is_password_cleared && !old.history.is_password_cleared;
        self.password_hash != old.password_hash || is_cleared
    }

    pub(crate) fn has_dns_server(&self) -> bool {
        !self.dns.is_empty()
    }

    pub(crate) fn has_fixed_address(&self) -> bool {
        !self.addresses.is_empty()
    }

    pub(crate) fn has_login(&self) -> bool {
        self.password_hash.is_some() || self.user_data.is_some() || !self.ssh_keys.is_empty()
    }

    pub(crate) fn without_secrets(&self) -> Self {
        Self { password_hash: None, user_data: None, ..self.clone() }
    }

    /// Returns what users see of them.
    pub fn to_details(&self) -> CloudInitDetails {
        CloudInitDetails {
            hostname: self.hostname.clone(),
            user: self.user.clone(),
            ssh_keys: self.ssh_keys.len(),
            has_password: self.password_hash.is_some(),
            has_user_data: self.user_data.is_some(),
            addresses: self.addresses.clone(),
            gateways: self.gateways.clone(),
            dns: self.dns.clone(),
            public_keys: self.ssh_keys.clone(),
        }
    }
}

/// Refuses a user, SSH keys or a password that a user-data file would override.
fn check_login_conflicts(options: &CloudInitOptions, source: &CloudInit) -> Result<()> {
    check_one_kind_of_login(options)?;
    if options.has_account() && source.user_data.is_some() {
        fail_at!(
            "user_data",
            Invalid,
            "the source has a user-data file, so a user, SSH keys or a password would have no \
             effect: give the clone a file of its own"
        );
    }
    Ok(())
}
