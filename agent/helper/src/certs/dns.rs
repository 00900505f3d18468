//! DNS hooks that change TXT records for dns-01. Each hook is called with the conventions of the
//! ACME client for which it was written.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use peerage_helper_proto::DnsChange;
use peerage_types::redact::SecretMask;
use serde::Deserialize;
use tracing::info;

use crate::allowlist_error::AllowlistError;
use crate::error::RequestError;
use crate::exec::{Command, RunOptions, run_command};

/// The script that loads an acme.sh DNS provider.
const DNSAPI: &str = include_str!("../dnsapi.sh");

/// Environment variables that would let settings choose the code that root runs. This denylist
/// catches mistakes; it cannot be complete.
const DENIED_VARIABLES: [&str; 12] = [
    "BASH_ENV",
    "ENV",
    "HOME",
    "IFS",
    "NODE_OPTIONS",
    "PATH",
    "PERL5LIB",
    "PERL5OPT",
    "PS4",
    "PYTHONPATH",
    "RUBYOPT",
    "SHELLOPTS",
];

/// A `[dns.NAME]` table of the allowlist.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DnsHook {
    #[serde(default)]
    style: HookStyle,
    run: Vec<String>,
    /// For certbot: the command that removes a value.
    cleanup: Option<Vec<String>>,
    /// For acme.sh: its main file, whose functions the providers use.
    library: Option<String>,
    /// Timeout for one call, in seconds.
    timeout: Option<u64>,
    /// The environment variables that the settings of a DNS plugin are allowed to set.
    #[serde(default)]
    variables: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HookStyle {
    #[default]
    Peerage,
    Lego,
    Certbot,
    Dehydrated,
    ModMd,
    #[serde(rename = "acme.sh")]
    AcmeSh,
}

impl DnsHook {
    /// Returns the hook's commands as configured.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Command> {
        let lines = [&self.run].into_iter().chain(&self.cleanup);
        lines.map(|run| Command { run: run.clone(), timeout: self.timeout })
    }

    /// Returns the table's validation error, if any, as a phrase without a subject, such as "has
    /// `cleanup`, ...".
    pub(crate) fn validation_error(&self) -> Option<String> {
        if let Some(name) = self.variables.iter().find(|name| !is_variable_allowed(name)) {
            return Some(format!("lists {name:?}, which is not an allowed variable name"));
        }
        let are_absolute = self.run.iter().chain(&self.library).all(|file| file.starts_with('/'));
        let fault = if self.cleanup.is_some() && self.style != HookStyle::Certbot {
            "has `cleanup`, which is only valid for the style certbot"
        } else if self.library.is_some() && self.style != HookStyle::AcmeSh {
            "has `library`, which is only valid for the style acme.sh"
        } else if self.style == HookStyle::AcmeSh && !(self.run.len() == 1 && are_absolute) {
            "must name one dnsapi file in `run`, and use absolute paths for all files"
        } else {
            return None;
        };
        Some(fault.to_owned())
    }

    /// Adds or removes a TXT value. Returns whether a command was run.
    ///
    /// # Errors
    /// If the change is invalid or sets a variable that is not allowlisted, or if the hook fails or
    /// times out.
    pub(crate) async fn apply_change(&self, change: &DnsChange) -> Result<bool, RequestError> {
        change.check()?;
        let name = format!("dns.{}", change.hook);
        if let Some(variable) = change.environment.keys().find(|key| !self.variables.contains(key))
        {
            let variable = if is_variable_name(variable) { variable } else { "with such a name" };
            return Err(AllowlistError::NotAllowed(format!(
                "the variable {variable:.64} in the plugin's data is not allowed on this node: as \
                 root, add it to `variables` of [{name}]"
            ))
            .into());
        }

        let private = Permissions::from_mode(0o700);
        let scratch =
            tempfile::Builder::new().prefix("peerage-dns-").permissions(private).tempdir();
        let scratch = scratch.map_err(|error| {
            RequestError::Process(format!(
                "no temporary directory can be created for {name}: {error}"
            ))
        })?;
        let Some(argv) = self.command_line(change, scratch.path()) else { return Ok(false) };

        let has_secrets = !change.environment.is_empty();
        let mask = has_secrets.then(|| SecretMask::new(change.environment.values()));
        let environment = self.hook_environment(change);
        let options = RunOptions {
            environment: &environment,
            has_secrets,
            mask: mask.as_ref(),
            ..RunOptions::default()
        };
        let hidden = if has_secrets {
            "; its output is in the helper's journal on that node, with the secrets masked"
        } else {
            ""
        };
        let command = Command { run: argv, timeout: self.timeout };
        run_command(&name, &command, options)
            .await
            .map_err(|why| RequestError::Process(format!("{why}{hidden}")))?;
        let done = if change.is_added { "added" } else { "removed" };
        info!("{name} {done} a value of {}", change.fqdn);
        Ok(true)
    }

    /// Builds the command line. Returns `None` if the hook has no command for this change.
    fn command_line(&self, change: &DnsChange, scratch: &Path) -> Option<Vec<String>> {
        let DnsChange { fqdn, token, value, is_added, .. } = change;
        let [add, remove] = match self.style {
            HookStyle::Certbot if *is_added => return Some(self.run.clone()),
            HookStyle::Certbot => return self.cleanup.clone(),
            HookStyle::Peerage => ["add", "remove"],
            HookStyle::Lego => ["present", "cleanup"],
            HookStyle::Dehydrated => ["deploy_challenge", "clean_challenge"],
            HookStyle::ModMd => ["setup", "teardown"],
            HookStyle::AcmeSh => ["add", "rm"],
        };

        let mut argv = Vec::new();
        if self.style == HookStyle::AcmeSh {
            let library = self.library.as_deref().unwrap_or_default();
            // acme.sh's installer prefers bash too, and some providers need it.
            let shell = if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" };
            let scratch = scratch.to_string_lossy();
            argv.extend([shell, "-c", DNSAPI, "dnsapi", &scratch, library].map(str::to_owned));
        }
        argv.extend_from_slice(&self.run);
        argv.push(if *is_added { add } else { remove }.to_owned());
        match self.style {
            HookStyle::Lego => argv.push(format!("{fqdn}.")),
            HookStyle::Dehydrated => {
                argv.extend([challenge_domain(change).to_owned(), token.clone()])
            }
            HookStyle::ModMd => argv.push(challenge_domain(change).to_owned()),
            _ => argv.push(fqdn.clone()),
        }
        argv.push(value.clone());
        Some(argv)
    }

    fn hook_environment<'c>(&self, change: &'c DnsChange) -> Vec<(&'c str, &'c str)> {
        let data = change.environment.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let certbot = [
            ("CERTBOT_DOMAIN", challenge_domain(change)),
            ("CERTBOT_IDENTIFIER", challenge_domain(change)),
            ("CERTBOT_ALL_DOMAINS", challenge_domain(change)),
            ("CERTBOT_VALIDATION", change.value.as_str()),
            ("CERTBOT_REMAINING_CHALLENGES", "0"),
        ];
        data.chain(certbot.into_iter().filter(|_| self.style == HookStyle::Certbot)).collect()
    }
}

/// Returns the domain for a hook that prepends `_acme-challenge.` itself. If a CNAME points to a
/// name without that label, the hook gets the domain being validated and must know the target, as
/// acme-dns hooks do.
fn challenge_domain(change: &DnsChange) -> &str {
    change.fqdn.strip_prefix("_acme-challenge.").unwrap_or(&change.domain)
}

fn is_variable_allowed(variable: &str) -> bool {
    is_variable_name(variable)
        && !DENIED_VARIABLES.contains(&variable)
        && !variable.starts_with("LD_")
}

fn is_variable_name(variable: &str) -> bool {
    variable.starts_with(|c: char| !c.is_ascii_digit())
        && variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}
