//! Changes the cloud-init settings of an existing VM.

use peerage_guest::vm::{CloudInitOptions, CloudInitSetting};

use super::settings::CloudInit;
use super::user_data::{authorized_keys_in, parse_user_data};
use super::validation::{
    check_one_kind_of_login, hash_password, parse_addresses, parse_keys, parse_user,
};
use crate::{Result, fail_at};

impl CloudInit {
    /// Returns the settings that a change starts from if the VM has none. Its guest is already set
    /// up, so cloud-init is to apply only what the change names.
    pub(crate) fn for_existing_guest(name: &str) -> Self {
        Self { hostname: name.to_owned(), is_restored: true, ..Self::default() }
    }

    /// Returns the next revision of the VM `name`: first without the `cleared` settings, and then
    /// with those of `options`.
    ///
    /// Keys and a password are applied again even if they are unchanged, because the guest may have
    /// lost them.
    pub(crate) fn changed(
        &self,
        name: &str,
        options: &CloudInitOptions,
        cleared: &[CloudInitSetting],
        salt: u128,
    ) -> Result<Self> {
        let mut next = self.clone();
        // The guest keeps the keys of a former file until they are revoked.
        if options.user_data.is_some() {
            next.ssh_keys = self.authorized_keys();
        }
        for setting in cleared {
            next.clear(*setting, name);
        }
        next.set_login(options, salt)?;
        next.set_network(options)?;
        if let Some(hostname) = &options.hostname {
            next.hostname = hostname.to_string();
        }
        next.record_changes(self, options, cleared);
        Ok(next)
    }

    fn clear(&mut self, setting: CloudInitSetting, name: &str) {
        match setting {
            CloudInitSetting::Hostname => name.clone_into(&mut self.hostname),
            CloudInitSetting::User => self.user = None,
            CloudInitSetting::SshKeys => self.ssh_keys.clear(),
            CloudInitSetting::Password => self.password_hash = None,
            CloudInitSetting::Addresses => {
                self.addresses.clear();
                self.gateways.clear();
            }
            CloudInitSetting::Gateways => self.gateways.clear(),
            CloudInitSetting::Dns => self.dns.clear(),
            CloudInitSetting::UserData => {
                if self.user_data.take().is_some() {
                    self.ssh_keys.clear();
                }
            }
        }
    }

    fn set_login(&mut self, options: &CloudInitOptions, salt: u128) -> Result<()> {
        check_one_kind_of_login(options)?;
        if let Some(text) = &options.user_data {
            let user_data = parse_user_data(text, options.raw_user_data)?;
            if authorized_keys_in(&user_data).is_some() {
                self.ssh_keys.clear();
            }
            self.user_data = Some(user_data);
            self.user = None;
            self.password_hash = None;
            return Ok(());
        }
        if options.has_account() && self.user_data.is_some() {
            fail_at!(
                "user_data",
                Invalid,
                "the VM has a user-data file, so a user, SSH keys or a password would have no \
                 effect: replace the file, or remove it with --clear user-data"
            );
        }

        if let Some(user) = &options.user {
            self.user = Some(parse_user(user)?);
        }
        if !options.ssh_keys.is_empty() {
            self.ssh_keys = parse_keys(&options.ssh_keys)?;
        }
        if let Some(password) = &options.password {
            self.password_hash = Some(hash_password(password, salt)?);
        }
        Ok(())
    }

    fn set_network(&mut self, options: &CloudInitOptions) -> Result<()> {
        let old = self.clone();
        let addresses = parse_addresses(options)?;
        if !addresses.is_empty() {
            self.addresses = addresses;
        }
        self.set_gateways(&options.gateways, &old)?;
        self.set_dns(&options.dns, &old);
        Ok(())
    }

    /// Starts a new revision, and marks the parts that the guest must apply again.
    fn record_changes(
        &mut self,
        old: &Self,
        options: &CloudInitOptions,
        cleared: &[CloudInitSetting],
    ) {
        let revision = old.history.revision.saturating_add(1);
        // cloud-init has never created the user of a guest that was set up by other means.
        let may_lack_user = old.is_restored && !old.has_login() && options.has_account();
        let has_lost_user_data = old.user_data.is_some() && self.user_data.is_none();
        let changes_user = self.user != old.user || may_lack_user || has_lost_user_data;
        let clears_password = cleared.contains(&CloudInitSetting::Password);
        let changes_password = clears_password || self.password_hash != old.password_hash;
        let changes_ssh_password = self.accepts_ssh_password() != old.accepts_ssh_password();

        // For each setting, the history has the revision that last changed it, or 0.
        let history = &mut self.history;
        history.revision = revision;
        if self.hostname != old.hostname || options.hostname.is_some() {
            history.hostname = revision;
        }
        if changes_user || self.ssh_keys != old.ssh_keys || !options.ssh_keys.is_empty() {
            history.ssh_keys = revision;
        }
        if changes_user || changes_password {
            history.password = revision;
        } else if changes_ssh_password {
            history.ssh_password = revision;
        }
        if self.user_data.is_none() {
            history.user_data = 0;
        } else if self.user_data != old.user_data {
            history.user_data = revision;
        }
        history.is_password_cleared =
            self.password_hash.is_none() && (clears_password || history.is_password_cleared);

        let kept = self.authorized_keys();
        self.history.revoke_keys(&old.authorized_keys(), &kept);
    }

    /// Returns the warnings about what the change from `old` does in the guest.
    pub(crate) fn change_warnings(&self, old: &Self) -> Vec<String> {
        let mut warnings = Vec::new();
        let has_new_user_data = self.history.user_data == self.history.revision;
        if has_new_user_data {
            warnings.push(
                "cloud-init runs all of the new user-data as at a first boot, so it can overwrite \
                 the files and disks that it names"
                    .to_owned(),
            );
            warnings.push(
                "unless the user-data sets a password, cloud-init locks that of the default user"
                    .to_owned(),
            );
        } else if self.user != old.user {
            warnings.push(
                "the account of the previous user stays as it is: remove it inside the guest if \
                 nobody needs it"
                    .to_owned(),
            );
        }
        if self.user_data.as_ref().is_some_and(|text| text.contains("vendor_data")) {
            warnings.push(
                "if the user-data disables vendor-data, the guest gets new SSH host keys, and runs \
                 all of the user-data again"
                    .to_owned(),
            );
        }
        warnings
    }
}
