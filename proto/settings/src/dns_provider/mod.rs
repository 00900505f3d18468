//! The catalog of built-in DNS providers for dns-01: their names, variables and limits.
//!
//! Names and variables are those of acme.sh, which Proxmox VE also uses, so that an existing plugin
//! can be copied unchanged. The API clients are in the agent.

pub(crate) mod plugin_spelling;

use std::collections::BTreeMap;

use crate::usable::consists_of;

/// An optional variable that every provider accepts. It overrides the base URL of the API.
pub const API_URL: &str = "API_URL";

/// How many characters of an unknown variable's name an error quotes.
const MAX_QUOTED_NAME: usize = 40;

/// The largest TTL (RFC 2181, section 8).
const MAX_TTL: u32 = (1 << 31) - 1;

/// The names that `OVH_END_POINT` accepts, with their base URLs.
const OVH_ENDPOINTS: [(&str, &str); 7] = [
    ("ovh-eu", "https://eu.api.ovh.com/1.0"),
    ("ovh-us", "https://api.us.ovhcloud.com/1.0"),
    ("ovh-ca", "https://ca.api.ovh.com/1.0"),
    ("kimsufi-eu", "https://eu.api.kimsufi.com/1.0"),
    ("kimsufi-ca", "https://ca.api.kimsufi.com/1.0"),
    ("soyoustart-eu", "https://eu.api.soyoustart.com/1.0"),
    ("soyoustart-ca", "https://ca.api.soyoustart.com/1.0"),
];

/// A DNS provider whose API the agent calls itself, without a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsProvider {
    /// An acme-dns server.
    AcmeDns,
    /// Cloudflare.
    Cloudflare,
    /// deSEC.
    Desec,
    /// DigitalOcean.
    DigitalOcean,
    /// DuckDNS.
    DuckDns,
    /// Gandi LiveDNS.
    Gandi,
    /// Hetzner, through the Cloud API.
    Hetzner,
    /// OVH, Kimsufi and So you Start.
    Ovh,
    /// Porkbun.
    Porkbun,
    /// A PowerDNS Authoritative Server.
    PowerDns,
    /// Amazon Route 53.
    Route53,
}

/// A variable in a provider's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProviderVariable {
    /// The name, which is case-sensitive.
    pub name: &'static str,
    /// Other accepted names.
    pub aliases: &'static [&'static str],
    /// The label in a form.
    pub label: &'static str,
    /// Whether it must be set. False for a credential that has an alternative.
    pub is_required: bool,
    /// Whether its value must be hidden.
    pub is_secret: bool,
}

/// Why a provider's data is invalid. The message never quotes a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProviderDataError {
    /// A required variable is missing or empty.
    #[error("{provider} needs more data: set {variables}")]
    Missing {
        /// The provider's title.
        provider: &'static str,
        /// The variable, or the alternatives.
        variables: &'static str,
    },
    /// The provider has no such variable.
    #[error("{provider} has no variable {name:?}: remove it, or use one of {valid}")]
    Unknown {
        /// The provider's title.
        provider: &'static str,
        /// The start of the unknown name.
        name: String,
        /// The valid names, separated by commas.
        valid: String,
    },
    /// A value has the wrong form.
    #[error("{name} is malformed: set it to {expected}")]
    Malformed {
        /// The variable.
        name: String,
        /// The form that the value must have.
        expected: &'static str,
    },
}

impl ProviderDataError {
    /// Returns the variable to correct, or the first of the alternatives.
    pub fn variable(&self) -> &str {
        match self {
            Self::Missing { variables, .. } => {
                variables.split([',', ' ']).next().unwrap_or_default()
            }
            Self::Unknown { name, .. } | Self::Malformed { name, .. } => name,
        }
    }
}

/// The catalog entry of one provider.
struct Entry {
    /// The Proxmox VE name, then other accepted names.
    names: &'static [&'static str],
    title: &'static str,
    /// Empty if there is no public instance.
    default_url: &'static str,
    /// The variable that replaces `default_url`.
    url_variable: Option<&'static str>,
    variables: &'static [ProviderVariable],
    /// Variables of current or earlier acme.sh scripts that have no effect here.
    ignored: &'static [&'static str],
}

impl ProviderVariable {
    const fn plain(name: &'static str, label: &'static str) -> Self {
        Self { name, aliases: &[], label, is_required: true, is_secret: false }
    }

    const fn secret(name: &'static str, label: &'static str) -> Self {
        Self { is_secret: true, ..Self::plain(name, label) }
    }

    const fn optional(self) -> Self {
        Self { is_required: false, ..self }
    }

    const fn with_aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

const ACME_DNS: Entry = Entry {
    names: &["acmedns", "acme-dns"],
    title: "acme-dns",
    default_url: "https://auth.acme-dns.io",
    url_variable: Some("ACMEDNS_BASE_URL"),
    variables: &[
        ProviderVariable::plain("ACMEDNS_USERNAME", "User name"),
        ProviderVariable::secret("ACMEDNS_PASSWORD", "Password"),
        ProviderVariable::plain("ACMEDNS_SUBDOMAIN", "Subdomain"),
        ProviderVariable::plain("ACMEDNS_BASE_URL", "Server URL")
            .optional()
            .with_aliases(&["ACMEDNS_UPDATE_URL"]),
    ],
    ignored: &[],
};

const CLOUDFLARE: Entry = Entry {
    names: &["cf", "cloudflare"],
    title: "Cloudflare",
    default_url: "https://api.cloudflare.com/client/v4",
    url_variable: None,
    variables: &[
        ProviderVariable::secret("CF_Token", "API token").optional(),
        ProviderVariable::plain("CF_Zone_ID", "Zone ID").optional(),
        ProviderVariable::plain("CF_Account_ID", "Account ID").optional(),
        ProviderVariable::secret("CF_Key", "Global API key").optional(),
        ProviderVariable::plain("CF_Email", "Account email").optional(),
    ],
    ignored: &[],
};

const DESEC: Entry = Entry {
    names: &["desec"],
    title: "deSEC",
    default_url: "https://desec.io/api/v1",
    url_variable: None,
    variables: &[ProviderVariable::secret("DEDYN_TOKEN", "API token")],
    ignored: &["DEDYN_NAME"],
};

const DIGITALOCEAN: Entry = Entry {
    // In acme.sh, `do` and `doapi` are Domain-Offensive.
    names: &["dgon", "digitalocean"],
    title: "DigitalOcean",
    default_url: "https://api.digitalocean.com/v2",
    url_variable: None,
    variables: &[ProviderVariable::secret("DO_API_KEY", "API token")],
    ignored: &[],
};

const DUCKDNS: Entry = Entry {
    names: &["duckdns"],
    title: "DuckDNS",
    default_url: "https://www.duckdns.org",
    url_variable: None,
    variables: &[ProviderVariable::secret("DuckDNS_Token", "Token")],
    ignored: &[],
};

const GANDI: Entry = Entry {
    names: &["gandi_livedns", "gandi"],
    title: "Gandi",
    default_url: "https://api.gandi.net/v5/livedns",
    url_variable: None,
    variables: &[
        ProviderVariable::secret("GANDI_LIVEDNS_TOKEN", "Personal access token").optional(),
        ProviderVariable::secret("GANDI_LIVEDNS_KEY", "API key (deprecated)").optional(),
    ],
    ignored: &[],
};

const HETZNER: Entry = Entry {
    names: &["hetznercloud", "hetzner"],
    title: "Hetzner",
    default_url: "https://api.hetzner.cloud/v1",
    url_variable: Some("HETZNER_API"),
    variables: &[
        ProviderVariable::secret("HETZNER_TOKEN", "API token").with_aliases(&["HETZNER_Token"])
    ],
    ignored: &["HETZNER_TTL", "HETZNER_MAX_ATTEMPTS"],
};

const OVH: Entry = Entry {
    names: &["ovh", "ovhcloud"],
    title: "OVH",
    default_url: OVH_ENDPOINTS[0].1,
    url_variable: Some("OVH_END_POINT"),
    variables: &[
        ProviderVariable::plain("OVH_AK", "Application key"),
        ProviderVariable::secret("OVH_AS", "Application secret"),
        ProviderVariable::secret("OVH_CK", "Consumer key"),
        ProviderVariable::plain("OVH_END_POINT", "Endpoint").optional(),
    ],
    ignored: &[],
};

const PORKBUN: Entry = Entry {
    names: &["porkbun"],
    title: "Porkbun",
    default_url: "https://api.porkbun.com/api/json/v3",
    url_variable: None,
    variables: &[
        ProviderVariable::secret("PORKBUN_API_KEY", "API key"),
        ProviderVariable::secret("PORKBUN_SECRET_API_KEY", "Secret API key"),
    ],
    ignored: &[],
};

const POWERDNS: Entry = Entry {
    names: &["pdns", "powerdns"],
    title: "PowerDNS",
    default_url: "",
    url_variable: Some("PDNS_Url"),
    variables: &[
        ProviderVariable::secret("PDNS_Token", "API key"),
        ProviderVariable::plain("PDNS_Url", "Server URL"),
        ProviderVariable::plain("PDNS_ServerId", "Server ID").optional(),
        ProviderVariable::plain("PDNS_Ttl", "TTL in seconds").optional(),
    ],
    ignored: &[],
};

const ROUTE53: Entry = Entry {
    names: &["aws", "route53"],
    title: "Route 53",
    default_url: "https://route53.amazonaws.com",
    url_variable: None,
    variables: &[
        ProviderVariable::plain("AWS_ACCESS_KEY_ID", "Access key ID"),
        ProviderVariable::secret("AWS_SECRET_ACCESS_KEY", "Secret access key"),
        ProviderVariable::secret("AWS_SESSION_TOKEN", "Session token").optional(),
    ],
    ignored: &["AWS_DNS_SLOWRATE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
};

impl DnsProvider {
    /// Returns how long a record can take to reach all of the provider's name servers, in seconds, if
    /// that is more than a minute. The figures are the propagation timeouts that lego uses.
    pub fn propagation_s(self) -> Option<u64> {
        match self {
            Self::Gandi => Some(1200),
            Self::Porkbun => Some(600),
            // lego first waits as long again for the change to be `INSYNC`.
            Self::Route53 => Some(240),
            Self::Cloudflare | Self::Desec | Self::PowerDns => Some(120),
            _ => None,
        }
    }

    /// All providers, sorted by title.
    pub const ALL: [Self; 11] = [
        Self::AcmeDns,
        Self::Cloudflare,
        Self::Desec,
        Self::DigitalOcean,
        Self::DuckDns,
        Self::Gandi,
        Self::Hetzner,
        Self::Ovh,
        Self::Porkbun,
        Self::PowerDns,
        Self::Route53,
    ];

    fn entry(self) -> &'static Entry {
        match self {
            Self::AcmeDns => &ACME_DNS,
            Self::Cloudflare => &CLOUDFLARE,
            Self::Desec => &DESEC,
            Self::DigitalOcean => &DIGITALOCEAN,
            Self::DuckDns => &DUCKDNS,
            Self::Gandi => &GANDI,
            Self::Hetzner => &HETZNER,
            Self::Ovh => &OVH,
            Self::Porkbun => &PORKBUN,
            Self::PowerDns => &POWERDNS,
            Self::Route53 => &ROUTE53,
        }
    }

    /// Looks up a provider by its Proxmox VE name (`cf`), its acme.sh name (`dns_cf`) or its
    /// natural name (`cloudflare`), ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let name = name.strip_prefix("dns_").unwrap_or(&name);
        Self::ALL.into_iter().find(|provider| provider.entry().names.contains(&name))
    }

    /// Returns the Proxmox VE name, such as `cf`.
    pub fn name(self) -> &'static str {
        self.entry().names[0]
    }

    /// Returns the display name, such as `Cloudflare`.
    pub fn title(self) -> &'static str {
        self.entry().title
    }

    /// Returns the variables, the usual credential first. [`API_URL`] is not among them.
    pub fn variables(self) -> &'static [ProviderVariable] {
        self.entry().variables
    }

    /// Whether the provider stores only one TXT value per name, so that a new value replaces the
    /// previous one.
    pub fn holds_one_value(self) -> bool {
        self == Self::DuckDns
    }

    /// Whether adding or removing a value is atomic and cannot disturb other values. If not,
    /// concurrent orders can overwrite each other's records.
    pub fn allows_concurrent_orders(self) -> bool {
        matches!(
            self,
            Self::Cloudflare | Self::DigitalOcean | Self::Hetzner | Self::Ovh | Self::Porkbun
        )
    }

    /// Returns the value of a variable or of one of its aliases, without surrounding whitespace
    /// and quotes. An empty value counts as unset.
    pub fn value<'a>(self, data: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
        let variable = self.variables().iter().find(|variable| variable.name == name);
        let aliases = variable.map_or(&[][..], |variable| variable.aliases);
        let mut names = [name].into_iter().chain(aliases.iter().copied());
        names.find_map(|name| trim_value(data.get(name)?))
    }

    /// Returns the values in `data` that must not appear in messages.
    pub fn secrets(self, data: &BTreeMap<String, String>) -> Vec<&str> {
        data.iter()
            .filter(|(name, _)| self.is_secret(name))
            .filter_map(|(_, v)| trim_value(v))
            .collect()
    }

    fn is_secret(self, name: &str) -> bool {
        self.variables().iter().any(|v| v.is_secret && v.has_name(name))
    }

    /// Returns the base URL of the API, without a trailing slash.
    ///
    /// # Errors
    ///
    /// Fails if the configured URL is malformed, or if there is none and no default either.
    pub fn base_url(self, data: &BTreeMap<String, String>) -> Result<&str, ProviderDataError> {
        let entry = self.entry();
        let mut names = [API_URL].into_iter().chain(entry.url_variable);
        let Some((name, url)) = names.find_map(|name| Some((name, self.value(data, name)?))) else {
            return match entry.default_url {
                "" => Err(self.missing(entry.url_variable.unwrap_or(API_URL))),
                url => Ok(url),
            };
        };
        let mut expected = "a URL such as https://dns.example.com:8081, without a user or a query";
        if name == "OVH_END_POINT" {
            // acme.sh also accepts the names without their hyphen.
            for (known, endpoint) in OVH_ENDPOINTS {
                if known == url || known.replace('-', "") == url {
                    return Ok(endpoint);
                }
            }
            expected = "ovh-eu, ovh-us, ovh-ca, kimsufi-eu, kimsufi-ca, soyoustart-eu, \
                        soyoustart-ca or a URL";
        }
        if !is_base_url(url) {
            return Err(ProviderDataError::Malformed { name: name.to_owned(), expected });
        }
        // These URLs are often given with the path that the client appends.
        let path = match self {
            Self::AcmeDns => "/update",
            Self::PowerDns => "/api/v1",
            _ => "",
        };
        let url = url.trim_end_matches('/');
        Ok(url.strip_suffix(path).filter(|url| is_base_url(url)).unwrap_or(url))
    }

    /// Validates a plugin's data.
    ///
    /// # Errors
    ///
    /// Fails on the first unknown, missing or malformed variable.
    pub fn check_data(self, data: &BTreeMap<String, String>) -> Result<(), ProviderDataError> {
        let entry = self.entry();
        for (name, value) in data {
            if entry.ignored.contains(&name.as_str()) {
                continue;
            }
            let is_url = name == API_URL || entry.url_variable == Some(name);
            if !is_url && !entry.variables.iter().any(|variable| variable.has_name(name)) {
                let valid: Vec<_> = entry.variables.iter().map(|variable| variable.name).collect();
                return Err(ProviderDataError::Unknown {
                    provider: entry.title,
                    name: name.chars().take(MAX_QUOTED_NAME).collect(),
                    valid: valid.join(", "),
                });
            }
            // Values are sent in HTTP headers, which have no escaping.
            if !value.trim().bytes().all(|byte| matches!(byte, b' '..=b'~')) {
                let expected = "one line of printable ASCII characters";
                return Err(ProviderDataError::Malformed { name: name.clone(), expected });
            }
        }
        for variable in entry.variables {
            // `base_url` checks the URL, for which `API_URL` can stand in.
            let is_url = entry.url_variable == Some(variable.name);
            if variable.is_required && !is_url && !self.has(data, variable.name) {
                return Err(self.missing(variable.name));
            }
        }
        match self {
            Self::Cloudflare if !self.has_cloudflare_credentials(data) => {
                Err(self.missing("CF_Token, or both CF_Key and CF_Email"))
            }
            Self::Gandi
                if !self.has(data, "GANDI_LIVEDNS_TOKEN")
                    && !self.has(data, "GANDI_LIVEDNS_KEY") =>
            {
                Err(self.missing("GANDI_LIVEDNS_TOKEN, or the deprecated GANDI_LIVEDNS_KEY"))
            }
            Self::PowerDns if self.value(data, "PDNS_Ttl").is_some_and(|ttl| !is_ttl(ttl)) => {
                let expected = "a number of seconds, such as 60";
                Err(ProviderDataError::Malformed { name: "PDNS_Ttl".to_owned(), expected })
            }
            _ => self.base_url(data).map(drop),
        }
    }

    fn has_cloudflare_credentials(self, data: &BTreeMap<String, String>) -> bool {
        let has_global_key = self.has(data, "CF_Key") && self.has(data, "CF_Email");
        has_global_key || self.has(data, "CF_Token")
    }

    fn has(self, data: &BTreeMap<String, String>, name: &str) -> bool {
        self.value(data, name).is_some()
    }

    fn missing(self, variables: &'static str) -> ProviderDataError {
        ProviderDataError::Missing { provider: self.title(), variables }
    }
}

fn is_ttl(text: &str) -> bool {
    text.parse().is_ok_and(|ttl: u32| ttl <= MAX_TTL)
}

/// Strips whitespace, and the quotes that remain when a value is copied from a shell script.
fn trim_value(value: &str) -> Option<&str> {
    let value = value.trim();
    let unquoted =
        ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    Some(unquoted.unwrap_or(value)).filter(|value| !value.is_empty())
}

/// Whether `url` is an HTTP or HTTPS URL to which a path can be appended.
fn is_base_url(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")) else {
        return false;
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && consists_of(host, "-._"),
    };
    let is_port =
        port.is_none_or(|port| consists_of(port, "") && port.parse::<u16>().is_ok_and(|n| n != 0));
    is_host && is_port && consists_of(path, "/-._~%!$&'()*+,;=:@")
}

#[cfg(test)]
mod tests {
    use super::DnsProvider::{AcmeDns, Cloudflare, Gandi, Hetzner, Ovh, PowerDns, Route53};
    use super::*;

    fn data(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn every_name_resolves_to_its_provider() {
        for provider in DnsProvider::ALL {
            for name in provider.entry().names {
                assert_eq!(DnsProvider::from_name(name), Some(provider));
                let script = format!("dns_{name}").to_uppercase();
                assert_eq!(DnsProvider::from_name(&script), Some(provider));
            }
        }
        for name in ["do", "doapi", "dns_doapi", "dns_", ""] {
            assert_eq!(DnsProvider::from_name(name), None);
        }
    }

    #[test]
    fn data_from_proxmox_ve_is_accepted() {
        for (provider, text) in [
            (Cloudflare, "CF_Token=t;CF_Key=;CF_Email="),
            (Cloudflare, "CF_Key=k;CF_Email=a@example.com"),
            (Gandi, "GANDI_LIVEDNS_KEY=k"),
            (Hetzner, "HETZNER_Token=t;HETZNER_TTL=120"),
            (Route53, "AWS_ACCESS_KEY_ID=i;AWS_SECRET_ACCESS_KEY=k;AWS_DNS_SLOWRATE=1"),
            (PowerDns, "PDNS_Token=t\n;PDNS_Url=http://[::1]:8081/;PDNS_Ttl=60"),
            (PowerDns, "PDNS_Token=t;API_URL=http://[::1]"),
        ] {
            assert_eq!(provider.check_data(&data(text)), Ok(()), "{text}");
        }
    }

    #[test]
    fn errors_name_the_variable_but_not_the_value() {
        for (provider, text, expected) in [
            (Cloudflare, "CF_Key=hunter2", "set CF_Token, or both CF_Key and CF_Email"),
            (Cloudflare, "CF_TOKEN=hunter2", "use one of CF_Token, CF_Zone_ID"),
            (Cloudflare, "CF_Token=hunter2\r\nx: y", "CF_Token is malformed"),
            (Gandi, "GANDI_LIVEDNS_KEY=\"\"", "set GANDI_LIVEDNS_TOKEN"),
            (Route53, "AWS_SECRET_ACCESS_KEY=hunter2", "set AWS_ACCESS_KEY_ID"),
            (PowerDns, "PDNS_Token=hunter2", "set PDNS_Url"),
            (PowerDns, "PDNS_Token=t;PDNS_Url=http://u:hunter2@a", "PDNS_Url is malformed"),
            (PowerDns, "PDNS_Token=t;PDNS_Url=http://a;PDNS_Ttl=hunter2", "PDNS_Ttl is malformed"),
            (Ovh, "OVH_AK=a;OVH_AS=s;OVH_CK=c;OVH_END_POINT=hunter2", "set it to ovh-eu"),
        ] {
            let error = provider.check_data(&data(text)).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn base_url_follows_the_variables() {
        for (provider, text, expected) in [
            (Ovh, "", "https://eu.api.ovh.com/1.0"),
            (Ovh, "OVH_END_POINT=ovh-us", "https://api.us.ovhcloud.com/1.0"),
            (Ovh, "OVH_END_POINT=kimsufica", "https://ca.api.kimsufi.com/1.0"),
            (Ovh, "OVH_END_POINT=ovh-us;API_URL=http://a/1.0/", "http://a/1.0"),
            (AcmeDns, "ACMEDNS_UPDATE_URL=https://a/update", "https://a"),
            (AcmeDns, "ACMEDNS_BASE_URL=https://update", "https://update"),
            (Hetzner, "HETZNER_API='https://a/v1'", "https://a/v1"),
            (PowerDns, "PDNS_Url=http://a:8081/api/v1/", "http://a:8081"),
        ] {
            assert_eq!(provider.base_url(&data(text)), Ok(expected));
        }
        for url in ["a:8081", "ftp://a", "http://", "http://a:99999", "http://a/?b", "http://a b"] {
            assert!(!is_base_url(url), "{url}");
        }
    }

    #[test]
    fn secrets_include_aliases() {
        let data = data("HETZNER_TOKEN= new ;HETZNER_Token=old;API_URL=http://a");
        assert_eq!(Hetzner.value(&data, "HETZNER_TOKEN"), Some("new"));
        assert_eq!(Hetzner.secrets(&data), ["new", "old"]);
    }
}
