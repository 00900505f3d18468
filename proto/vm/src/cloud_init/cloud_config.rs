//! The user-data that is generated from a user, SSH keys and a password.
//!
//! It is read by cloud-init, or by FreeBSD's nuageinit(7). nuageinit ignores `user`, `password` and
//! routes. Unless `users` replaces it, it creates the user freebsd with the password freebsd.

use serde_json::{Value, json};

use super::boothook::shell_quote;
use super::settings::CloudInit;

const NUAGEINIT_USER: &str = "freebsd";
/// A hash that matches no password, and still lets the user in with a key.
const NO_PASSWORD: &str = "*";

impl CloudInit {
    pub(super) fn cloud_config(&self) -> Value {
        if self.is_restored {
            return self.config_for_existing_guest();
        }
        let mut config = self.login_config();
        config["manage_etc_hosts"] = json!("localhost");
        if let Some(script) = self.nuageinit_script() {
            config["runcmd"] = json!([script]);
        }
        config
    }

    /// Returns whether SSH is to accept passwords, or `None` to leave that to the image.
    pub(super) fn accepts_ssh_password(&self) -> Option<bool> {
        self.password_hash.as_ref().map(|_| self.ssh_keys.is_empty())
    }

    /// Runs only the modules that let a disk grow, and those whose settings were changed.
    fn config_for_existing_guest(&self) -> Value {
        let history = &self.history;
        // Each number is the revision that last changed that setting, or 0 if none has.
        let changes_login = history.ssh_keys > 0 || history.password > 0;
        let mut config = if changes_login { self.login_config() } else { json!({}) };

        let mut init_modules = vec!["growpart", "resizefs"];
        let mut config_modules = Vec::new();
        if history.hostname > 0 {
            config["manage_etc_hosts"] = json!("localhost");
            init_modules.extend(["set_hostname", "update_etc_hosts"]);
        }
        if history.password > 0 {
            init_modules.push("users_groups");
            config_modules.push("set_passwords");
        }
        if history.ssh_keys > 0 {
            config["ssh_deletekeys"] = json!(false);
            init_modules.push("ssh");
        }

        config["preserve_hostname"] = json!(history.hostname == 0);
        config["cloud_init_modules"] = json!(init_modules);
        config["cloud_config_modules"] = json!(config_modules);
        config["cloud_final_modules"] = json!([]);
        config
    }

    fn login_config(&self) -> Value {
        let mut config = json!({});
        if let Some(user) = &self.user {
            // This renames the image's default user, which keeps its shell, groups and sudo rule.
            // Without `primary_group`, useradd fails if the image already has a group with the
            // user's name, such as `admin`.
            config["user"] = json!({"name": user, "primary_group": user});
            config["disable_root"] = json!(user != "root");
            // cloud-init merges this entry with `user`.
            config["users"] = json!([{"name": user}]);
        }

        if !self.ssh_keys.is_empty() {
            if self.user.is_some() {
                config["users"][0]["ssh_authorized_keys"] = json!(self.ssh_keys);
            }
            // For the keys at the top level, nuageinit creates its default user. A change needs
            // them there, because the module that reads `users` would also reset the password.
            if self.user.is_none() || self.history.ssh_keys > 0 {
                config["ssh_authorized_keys"] = json!(self.ssh_keys);
            }
        }

        if let Some(hash) = &self.password_hash {
            config["password"] = json!(hash);
            config["chpasswd"] = json!({"expire": false});
            if let Some(user) = &self.user {
                config["chpasswd"]["users"] = json!([{"name": user, "password": hash}]);
            }
            config["ssh_pwauth"] = json!(self.accepts_ssh_password());
        } else if self.history.is_password_cleared && !self.ssh_keys.is_empty() {
            config["ssh_pwauth"] = json!(false);
        }
        config
    }

    /// Returns a script for the settings that have no key which both programs accept,
    /// such as the password of a user whose name is unknown. On any other system it does nothing.
    fn nuageinit_script(&self) -> Option<String> {
        let mut commands = Vec::new();
        if self.has_login() {
            let is_nuageinit_user = self.user.as_deref().is_none_or(|user| user == NUAGEINIT_USER);
            let hash = match &self.password_hash {
                Some(hash) if is_nuageinit_user => hash.as_str(),
                _ => NO_PASSWORD,
            };
            commands.push(format!(
                "id {NUAGEINIT_USER} && echo {} | pw usermod {NUAGEINIT_USER} -H 0",
                shell_quote(hash)
            ));
        }
        if let Some(user) = &self.user {
            commands.push(format!("pw groupmod wheel -m {}", shell_quote(user)));
        }
        for gateway in &self.gateways {
            let (prefix, family) = if gateway.is_ipv4() { ("", "-4") } else { ("ipv6_", "-6") };
            commands.push(format!("sysrc {prefix}defaultrouter={gateway}"));
            commands.push(format!("route {family} add default {gateway}"));
        }
        if commands.is_empty() {
            return None;
        }
        // nuageinit saves the script where every user can read the hash.
        let commands = commands.join("; ");
        Some(format!("if [ -d /var/cache/nuageinit ]; then chmod 700 \"$0\"; {commands}; fi"))
    }
}
