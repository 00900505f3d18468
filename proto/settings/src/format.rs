//! String formats for settings fields, each with a description, an example and a validator.

use std::net::{IpAddr, SocketAddr};

use peerage_crdt::Path;
use peerage_types::address::{Address, HostName};

use super::usable::consists_of;
use super::{Condition, pem, spelling, usable};

/// A string format, like `format` in JSON Schema.
#[derive(Debug)]
pub struct Form {
    /// A description for error messages, such as "a host name or an IP address".
    pub expected: &'static str,
    /// An example of a valid string.
    pub example: &'static str,
    validator: fn(&str) -> bool,
    /// Rewrites other spellings to one that [`fits`](Self::fits).
    pub(super) normalize: fn(&str) -> String,
    /// A stricter check for new writes. Returns what is wrong, as a clause without a subject.
    pub(super) check_usable: fn(&str) -> usable::Verdict,
    /// Splits a list that was typed as one string into its items.
    pub(super) split: fn(&str) -> Vec<&str>,
}

impl Form {
    const fn new(
        expected: &'static str,
        example: &'static str,
        validator: fn(&str) -> bool,
    ) -> Self {
        Self {
            expected,
            example,
            validator,
            normalize: spelling::trim,
            check_usable: |_| Ok(()),
            split: spelling::split_words,
        }
    }

    const fn spelled(self, normalize: fn(&str) -> String) -> Self {
        Self { normalize, ..self }
    }

    const fn usable_if(self, check_usable: fn(&str) -> usable::Verdict) -> Self {
        Self { check_usable, ..self }
    }

    const fn split_by(self, split: fn(&str) -> Vec<&str>) -> Self {
        Self { split, ..self }
    }

    /// Returns whether the format allows multiple lines.
    pub fn has_lines(&self) -> bool {
        let is_pem = self.example.starts_with("-----");
        self.fits("two\nlines") || is_pem
    }

    /// Returns whether `text` is valid in this format.
    pub fn fits(&self, text: &str) -> bool {
        (self.validator)(text)
    }
}

/// Maximum length of a line, in characters.
const LINE_MAX: usize = 256;

/// Maximum length of free text, in bytes.
const PROSE_MAX: usize = 64 * 1024;

pub(super) const LINE: &Form =
    &Form::new("one line of at most 256 characters", "the shelf in room 2", |text| {
        text.chars().count() <= LINE_MAX && !text.chars().any(char::is_control)
    })
    .split_by(spelling::split_commas);

/// Lines that programs take as names. Only new writes are checked for that.
pub(super) const OBJECT_NAME: &Form = &Form { example: "data", ..*LINE };
pub(super) const BLOCK_SIZE: &Form = &Form { example: "16k", ..*LINE };
pub(super) const USER_NAME: &Form = &Form { example: "admin", ..*LINE };
pub(super) const RESTIC_ADDRESS: &Form =
    &Form { example: "rest:https://backup.example.org/lab", ..*LINE };
pub(super) const PORTAL: &Form = &Form { example: "10.0.0.9:3260", ..*LINE };
pub(super) const ISCSI_NAME: &Form = &Form { example: "iqn.2026-01.org.example:disks", ..*LINE };

pub(super) const PROSE: &Form =
    &Form::new("a text of at most 64 KiB", "Bought in 2024.", |text| text.len() <= PROSE_MAX)
        .spelled(str::to_owned);

pub(super) const ID: &Form = &Form::new(
    "a name of 2 to 64 characters: a letter first, then letters, digits and . _ -",
    "nas1",
    |text| {
        (2..=64).contains(&text.len())
            && text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.ends_with(|c: char| c.is_ascii_alphanumeric())
            && consists_of(text, "._-")
    },
);

pub(super) const DIRECTORY: &Form =
    &Form::new("an absolute path without . and .. in it", "/srv/data", |text| {
        text.starts_with('/')
            && !text.contains('\0')
            && text.split('/').all(|part| part != "." && part != "..")
    })
    .usable_if(usable::one_line);

/// Its example is in the directory that `peerage helper allow storage` allows.
pub(super) const STORAGE_DIRECTORY: &Form = &Form { example: "/mnt/data", ..*DIRECTORY };

pub(super) const FILE: &Form = &Form::new(
    "an absolute path of letters, digits and . _ - + @ :",
    "/etc/app/app.conf",
    |text| {
        DIRECTORY.fits(text)
            && consists_of(text, "/._-+@:")
            && !text.ends_with('/')
            && !text.contains("//")
    },
);

pub(super) const MODE: &Form = &Form::new(
    "a file mode as for chmod, without the setuid, setgid and sticky bits",
    "0640",
    |text| {
        let digits = text.strip_prefix('0').unwrap_or(text);
        digits.len() == 3 && digits.chars().all(|c| ('0'..='7').contains(&c))
    },
)
.spelled(spelling::mode)
.usable_if(usable::mode);

pub(super) const SETTING: &Form =
    &Form::new("a document path or path prefix", "storage", |text| Path::setting(text).is_ok())
        .spelled(spelling::document_path);

pub(super) const HOST: &Form =
    &Form::new("a host name or an IP address", "nas.example.org", is_host_name_or_ip)
        .spelled(spelling::host);

pub(super) const CERT_NAME: &Form = &Form::new(
    "a DNS name, in which {node} stands for the node's name, a wildcard, an IP address, or {address}",
    "www.example.org",
    |text| {
        let domain = text.strip_prefix("*.").unwrap_or(text).replace("{node}", "node");
        text == "{address}" || IP.fits(text) || domain.parse::<HostName>().is_ok()
    },
).spelled(spelling::host);

pub(super) const CERT_DIRECTORY: &Form = &Form { example: "/etc/ssl/peerage/www", ..*FILE };

pub(super) const COMMAND: &Form = &Form { example: "reload-nginx", ..*ID };

pub(super) const SUBTREE: &Form =
    &Form::new("a domain, or a network as address/prefix", "example.org", |text| {
        NETWORK.fits(text) || text.parse::<HostName>().is_ok()
    })
    .spelled(spelling::host);

pub(super) const SOCKET: &Form =
    &Form::new("an IP address with a port", "127.0.0.1:8053", |text| {
        text.parse::<SocketAddr>().is_ok()
    });

pub(super) const ENDPOINT: &Form =
    &Form::new("a host with a port", "localhost:443", |text| text.parse::<Address>().is_ok())
        .spelled(spelling::authority);

pub(super) const IP: &Form =
    &Form::new("an IP address", "10.0.0.1", |text| text.parse::<IpAddr>().is_ok())
        .spelled(spelling::host);

pub(super) const NETWORK: &Form =
    &Form::new("a network as address/prefix", "10.0.0.0/24", is_network);

const ADDRESS_IN_NETWORK: &Form = &Form::new(
    "an IP address with the prefix of its network",
    "10.0.0.5/24",
    is_address_with_prefix,
);

pub(super) const URL: &Form = &Form::new(
    "an address that begins with http:// or https://",
    "https://example.org/x",
    |text| {
        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        let host = rest.map(|rest| rest.split(['/', '?', '#']).next().unwrap_or_default());
        host.is_some_and(|host| !host.is_empty())
            && !text.chars().any(|c| c.is_whitespace() || c.is_control())
    },
)
.spelled(spelling::url)
.usable_if(usable::url);

pub(super) const EMAIL: &Form = &Form::new("an e-mail address", "admin@example.org", |text| {
    let parts = text.rsplit_once('@');
    parts.is_some_and(|(who, host)| !who.is_empty() && is_host_name_or_ip(host))
        && !text.contains(char::is_whitespace)
})
.spelled(spelling::email)
.usable_if(usable::email)
.split_by(spelling::split_mailboxes);

pub(super) const MAC_PREFIX: &Form =
    &Form::new("the beginning of a unicast MAC address, 1 to 3 bytes", "BC:24:11", |text| {
        let bytes: Vec<_> = text.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect();
        let has_digit_pairs = text.split(':').all(|byte| byte.len() == 2 && !byte.starts_with('+'));
        let is_unicast = matches!(bytes[..], [Ok(first), ..] if first & 1 == 0);
        has_digit_pairs && bytes.len() <= 3 && is_unicast
    })
    .spelled(spelling::mac_prefix)
    .usable_if(usable::mac_prefix);

pub(super) const INTERFACE: &Form =
    &Form::new("the name of a network interface, of at most 15 characters", "vmbr0", |text| {
        (1..=15).contains(&text.len())
            && text.starts_with(|c: char| c.is_ascii_alphabetic())
            && consists_of(text, "._-:")
    });

pub(super) const TAG: &Form =
    &Form::new("a tag of lowercase letters, digits and _ - + .", "prod", |text| {
        text.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
            && text
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-+.".contains(c))
    });

pub(super) const COLORS: &Form = &Form::new(
    "a color as six hexadecimal digits, optionally followed by a colon and the text color",
    "ff8000:000000",
    |text| text.split(':').count() <= 2 && text.split(':').all(|color| is_hex(color, 6)),
);

pub(super) const FINGERPRINT: &Form = &Form::new(
    "a SHA-256 as 32 pairs of hexadecimal digits with colons between them",
    "A1:B2:C3:…",
    |text| text.split(':').count() == 32 && text.split(':').all(|byte| is_hex(byte, 2)),
);

pub(super) const CERTIFICATES: &Form =
    &Form::new("one or more certificates in PEM", "-----BEGIN CERTIFICATE-----…", |text| {
        let begins = "-----BEGIN CERTIFICATE-----";
        let ends = "-----END CERTIFICATE-----";
        let count = text.lines().filter(|line| line.trim() == begins).count();
        count > 0
            && count == text.lines().filter(|line| line.trim() == ends).count()
            && !text.contains("PRIVATE KEY")
            && text.trim_start().starts_with(begins)
            && text.trim_end().ends_with(ends)
    })
    .spelled(pem::extract_certificates)
    .usable_if(pem::check_certificates);

pub(super) const TIME_ZONE: &Form =
    &Form::new("a time zone of the IANA database", "Europe/Zurich", |text| {
        text.len() <= 64
            && text.split('/').all(|part| {
                part.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(part, "_-+")
            })
    })
    .spelled(spelling::time_zone)
    .usable_if(usable::time_zone);

pub(super) const MATCH: &Form =
    &Form::new("regex:FIELD=PATTERN or exact:FIELD=VALUE", "exact:node=pve-1", |text| {
        Condition::parse(text).is_some()
    })
    .split_by(spelling::split_conditions);

pub(super) const SECRET: &Form =
    &Form::new("a text of at most 64 KiB", "correct horse battery", |text| {
        !text.is_empty() && text.len() <= PROSE_MAX
    })
    .spelled(str::to_owned);

/// A password or token. Unlike a [`SECRET`], it is one line.
pub(super) const PASSWORD: &Form =
    &Form { ..*SECRET }.spelled(spelling::password).usable_if(usable::one_line);

/// A value for a program, which is usually a token but may be a key file.
pub(super) const TOKEN_OR_FILE: &Form = &Form { ..*SECRET }.spelled(spelling::password);

pub(super) const TSIG_KEY: &Form =
    &Form { example: "c2VjcmV0", ..*PASSWORD }.usable_if(usable::base64);

pub(super) const DOMAIN: &Form =
    &Form { example: "example.org", ..*HOST }.usable_if(usable::host_name);

pub(super) const KEY_NAME: &Form =
    &Form { example: "acme-key", ..*LINE }.usable_if(usable::host_name);

pub(super) const NAME_SERVER: &Form = &Form { ..*SOCKET }.spelled(spelling::name_server);

/// The URL of a request that peerage sends.
pub(super) const REQUEST_URL: &Form = &Form { ..*URL }.usable_if(usable::request_url);

pub(super) const PROXY_EXCEPTION: &Form =
    &Form::new("a domain, an IP address or a network", "example.org", |text| {
        let (host, prefix) = text.split_once('/').unwrap_or((text, "0"));
        let domain = text.strip_prefix('.').unwrap_or(text);
        let is_ip_or_network =
            host.parse::<IpAddr>().is_ok() && prefix.parse::<u8>().is_ok_and(|bits| bits <= 128);
        is_ip_or_network || domain.parse::<HostName>().is_ok()
    })
    .spelled(|text| spelling::trim(text).trim_start_matches("*.").to_ascii_lowercase());

/// A URL that is itself a secret, such as that of a chat service's incoming webhook.
pub(super) const SECRET_URL: &Form =
    &Form { example: "https://example.org/hooks/x", ..*REQUEST_URL };

pub(super) const NTFY_TOPIC: &Form =
    &Form::new("1 to 64 letters, digits, _ and -", "alerts", |text| {
        (1..=64).contains(&text.len()) && consists_of(text, "_-")
    });

pub(super) const CHAT_ID: &Form =
    &Form::new("a chat's number, or a channel as @NAME", "@alerts", |text| {
        text.parse::<i64>().is_ok()
            || text.strip_prefix('@').is_some_and(|name| !name.is_empty() && consists_of(name, "_"))
    });

pub(super) const URL_PATH: &Form =
    &Form { example: "/v1/metrics", ..*DIRECTORY }.spelled(spelling::url_path);

pub(super) const IPV4: &Form = &Form { ..*IP }.usable_if(usable::ipv4);

pub(super) const IPV6: &Form = &Form { example: "fd00::1", ..*IP }.usable_if(usable::ipv6);

pub(super) const IPV4_IN_NETWORK: &Form = &Form { ..*ADDRESS_IN_NETWORK }.usable_if(usable::ipv4);

pub(super) const IPV6_IN_NETWORK: &Form =
    &Form { example: "fd00::5/64", ..*ADDRESS_IN_NETWORK }.usable_if(usable::ipv6);

pub(super) const VLAN_RANGES: &Form =
    &Form { example: "2-4094", ..*LINE }.usable_if(usable::vlan_ranges);

/// The mode of a file that holds a private key.
pub(super) const KEY_MODE: &Form = &Form { ..*MODE }.usable_if(usable::private_mode);

/// A user or group of a host.
pub(super) const ACCOUNT: &Form = &Form { example: "www-data", ..*LINE }.usable_if(usable::account);

pub(super) const UNIT: &Form = &Form { example: "app.service", ..*LINE }
    .spelled(spelling::unit)
    .usable_if(usable::unit)
    .split_by(spelling::split_words);

/// The name of a hook in the helper's allowlist.
pub(super) const HOOK: &Form = &Form { example: "cf", ..*LINE }.usable_if(usable::word);

pub(super) const OPTION_LIST: &Form = &Form { example: "noatime,soft", ..*LINE };

pub(super) const SUBDIRECTORY: &Form = &Form { example: "custom/iso", ..*LINE };

pub(super) const MOUNT_POINT_FLAG: &Form =
    &Form { example: "yes", ..*LINE }.spelled(spelling::yes_no_or_path);

/// All formats whose example is a complete, valid value.
#[cfg(test)]
static ALL: [&Form; 46] = [
    CHAT_ID,
    NTFY_TOPIC,
    PROXY_EXCEPTION,
    SECRET_URL,
    PASSWORD,
    TOKEN_OR_FILE,
    TSIG_KEY,
    DOMAIN,
    KEY_NAME,
    NAME_SERVER,
    REQUEST_URL,
    URL_PATH,
    IPV4,
    IPV6,
    IPV6_IN_NETWORK,
    VLAN_RANGES,
    KEY_MODE,
    ACCOUNT,
    UNIT,
    HOOK,
    CERT_DIRECTORY,
    COMMAND,
    LINE,
    PROSE,
    ID,
    DIRECTORY,
    FILE,
    MODE,
    SETTING,
    HOST,
    CERT_NAME,
    SUBTREE,
    SOCKET,
    ENDPOINT,
    IP,
    NETWORK,
    ADDRESS_IN_NETWORK,
    URL,
    EMAIL,
    MAC_PREFIX,
    INTERFACE,
    TAG,
    COLORS,
    TIME_ZONE,
    MATCH,
    SECRET,
];

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.chars().all(|c| c.is_ascii_hexdigit())
}

fn is_host_name_or_ip(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok() || text.parse::<HostName>().is_ok()
}

fn is_address_with_prefix(text: &str) -> bool {
    parse_address_with_prefix(text).is_some()
}

/// Whether `text` is an address with a prefix, and has no host bits set.
fn is_network(text: &str) -> bool {
    match parse_address_with_prefix(text) {
        Some((IpAddr::V4(ip), prefix)) => ip.to_bits().unbounded_shl(prefix) == 0,
        Some((IpAddr::V6(ip), prefix)) => ip.to_bits().unbounded_shl(prefix) == 0,
        None => false,
    }
}

fn parse_address_with_prefix(text: &str) -> Option<(IpAddr, u32)> {
    let (ip, digits) = text.split_once('/')?;
    let ip: IpAddr = ip.parse().ok()?;
    let prefix = digits.parse().ok()?;
    let prefix_max = if ip.is_ipv4() { 32 } else { 128 };
    (prefix <= prefix_max && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then_some((ip, prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_matches_its_format() {
        for form in ALL {
            assert!(form.fits(form.example), "{}: {}", form.expected, form.example);
        }
    }

    #[test]
    fn invalid_strings_are_rejected() {
        for (form, wrong) in [
            (LINE, "two\nlines"),
            (ID, "9nas"),
            (ID, "nas/1"),
            (ID, "n"),
            (DIRECTORY, "srv/data"),
            (DIRECTORY, "/srv/../etc"),
            (FILE, "/etc/x;id"),
            (FILE, "/etc/"),
            (MODE, "4755"),
            (MODE, "0800"),
            (SETTING, "@member/x"),
            (SETTING, "storage/"),
            (HOST, "nas 1"),
            (HOST, "10.0.0"),
            (NETWORK, "10.0.0.5/24"),
            (NETWORK, "10.0.0.0"),
            (NETWORK, "10.0.0.0/33"),
            (NETWORK, "::1/64"),
            (ADDRESS_IN_NETWORK, "10.0.0.5"),
            (URL, "ftp://x"),
            (URL, "https:///x"),
            (EMAIL, "admin"),
            (MAC_PREFIX, "BD:24:11"),
            (MAC_PREFIX, "BC:24:11:00"),
            (INTERFACE, "0eth"),
            (TAG, "Prod"),
            (COLORS, "red"),
            (FINGERPRINT, "AB:CD"),
            (CERTIFICATES, "-----BEGIN PRIVATE KEY-----"),
            (CERTIFICATES, "-----BEGIN CERTIFICATE-----MII-----END CERTIFICATE-----"),
            (TIME_ZONE, "Europe/../x"),
            (MATCH, "node=pve-1"),
            (MATCH, "regex:node=(pve"),
            (SECRET, ""),
        ] {
            assert!(!form.fits(wrong), "{}: {wrong}", form.expected);
        }
        assert!(CERTIFICATES.has_lines() && !HOST.has_lines());
        assert!(CERTIFICATES.fits("-----BEGIN CERTIFICATE-----\nMII\n-----END CERTIFICATE-----\n"));
        assert!(
            NETWORK.fits("fd00::/8") && NETWORK.fits("0.0.0.0/0") && NETWORK.fits("10.0.0.1/32")
        );
    }
}
