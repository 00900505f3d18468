//! Built-in host configuration: the settings that a host can apply automatically if root enables
//! it, and how they are rendered into files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_cluster::roster::{Member, Roster};
use peerage_types::address::HostName;
use serde_json::Value;

use super::Text;

type Fields = BTreeMap<String, Value>;

/// The length of the hash in the file names of `render_certificates`.
const HASH_HEX_DIGITS: usize = 16;

/// A kind of host configuration that can be managed from the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostConfigKind {
    /// Host names in `/etc/hosts`.
    Hosts,
    /// The members' SSH host keys.
    KnownHosts,
    /// The addresses of the members, for the firewall.
    Nftables,
    /// NTP servers.
    Time,
    /// Trusted certificate authorities.
    Trust,
}

impl HostConfigKind {
    /// All kinds.
    pub const ALL: [Self; 5] =
        [Self::Hosts, Self::KnownHosts, Self::Nftables, Self::Time, Self::Trust];

    /// Returns the name used in `helper.toml`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hosts => "hosts",
            Self::KnownHosts => "known-hosts",
            Self::Nftables => "nftables",
            Self::Time => "time",
            Self::Trust => "trust",
        }
    }

    /// Returns the settings section that this configuration is rendered from.
    pub fn section(self) -> &'static str {
        match self {
            Self::KnownHosts | Self::Nftables => "hosts",
            _ => self.name(),
        }
    }

    /// Renders the host's files from the section's documents that apply to the host. An empty list
    /// makes the helper remove the files written earlier. `None` leaves them unchanged.
    ///
    /// The documents in `written_by_v0_1` are rendered as that version did, so that an upgrade alone
    /// does not change the host.
    pub fn render_files(
        self,
        documents: &BTreeMap<String, Fields>,
        roster: &Roster,
        written_by_v0_1: &BTreeSet<String>,
    ) -> Option<Vec<Text>> {
        let fields = documents.get(self.section());
        let is_switched_on =
            fields.and_then(|fields| fields.get(self.name())) == Some(&Value::Bool(true));
        let texts = match (self, fields) {
            (Self::Hosts, Some(fields)) => vec![Text::new("hosts", render_hosts(fields, roster))],
            (Self::KnownHosts, Some(fields)) if is_switched_on => {
                vec![Text::new("ssh", render_known_hosts(fields, roster))]
            }
            (Self::Nftables, _) if is_switched_on => ["filter", "peerage"]
                .map(|table| Text::new(table, render_nftables(table, roster)))
                .into(),
            // The nftables sets stay in place. The host's rules refer to them, so removing them would
            // lock out the members or stop the rules from loading.
            (Self::Nftables, _) => return None,
            (Self::Time, Some(fields)) => vec![
                Text::new("timesyncd", render_timesyncd(fields, written_by_v0_1.contains("time"))),
                Text::new("chrony", render_chrony(fields)),
            ],
            (Self::Trust, _) => render_trust(documents, written_by_v0_1),
            (Self::Hosts | Self::KnownHosts | Self::Time, _) => Vec::new(),
        };
        Some(texts)
    }
}

impl Text {
    fn new(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), text }
    }

    /// Returns the name without the hash of a certificate, so that all certificates of a document
    /// under `trust/` have the name `ID.crt`.
    pub fn document_name(&self) -> String {
        match self.name.strip_suffix(".crt").and_then(|stem| stem.rsplit_once('.')) {
            Some((id, hash))
                if hash.len() == HASH_HEX_DIGITS
                    && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
            {
                format!("{id}.crt")
            }
            _ => self.name.clone(),
        }
    }
}

fn render_trust(
    documents: &BTreeMap<String, Fields>,
    written_by_v0_1: &BTreeSet<String>,
) -> Vec<Text> {
    let mut texts = Vec::new();
    for (path, fields) in documents {
        let Some(id) = path.strip_prefix("trust/") else { continue };
        let Some(pem) = fields.get("certificates").and_then(Value::as_str) else { continue };
        if written_by_v0_1.contains(path) {
            texts.push(Text::new(&format!("{id}.crt"), pem.to_owned()));
        } else {
            texts.extend(render_certificates(id, pem));
        }
    }
    texts
}

/// Renders one file for each certificate, named by its content. `openssl rehash` skips a file with
/// several certificates, and `update-ca-certificates` runs it only when a name is new.
fn render_certificates(id: &str, pem: &str) -> Vec<Text> {
    const END: &str = "-----END CERTIFICATE-----";
    let mut files = Vec::new();
    for block in pem.split_inclusive(END).filter(|block| block.ends_with(END)) {
        let Some(begin) = block.rfind("-----BEGIN") else { continue };
        let text: String = block[begin..].lines().flat_map(|line| [line.trim(), "\n"]).collect();
        let name = format!("{id}.{:016x}.crt", peerage_certs_proto::digest(&text));
        files.push(Text { name, text });
    }
    files
}

/// Renders lines for `/etc/hosts` (hosts(5)): each member with its preferred addresses, and the
/// document's entries.
fn render_hosts(fields: &Fields, roster: &Roster) -> String {
    let mut lines = BTreeSet::new();
    if fields.get("members").and_then(Value::as_bool).unwrap_or(true) {
        for member in roster.current() {
            let Some(names) = host_names(member, fields).map(|names| names.join(" ")) else {
                continue;
            };
            let ips = member.addresses.iter().filter_map(|address| Some(address.ip()?.ip()));
            let first_of_each_family =
                [ips.clone().find(IpAddr::is_ipv4), ips.clone().find(IpAddr::is_ipv6)];
            lines.extend(first_of_each_family.into_iter().flatten().map(|ip| (names.clone(), ip)));
        }
    }
    let entries = fields.get("entries").and_then(Value::as_object).into_iter().flatten();
    for (name, ips) in entries.filter(|(name, _)| is_valid_host_name(name)) {
        let ips = ips.as_array().into_iter().flatten().filter_map(|ip| ip.as_str()?.parse().ok());
        lines.extend(ips.map(|ip: IpAddr| (name.clone(), ip)));
    }
    lines.iter().map(|(names, ip)| format!("{ip} {names}\n")).collect()
}

/// Renders lines for `ssh_known_hosts` (sshd(8)). Addresses are omitted, since any member can claim
/// another's.
fn render_known_hosts(fields: &Fields, roster: &Roster) -> String {
    let lines = roster.current().filter_map(|member| {
        Some(format!("{} {}\n", host_names(member, fields)?.join(","), member.host_key?))
    });
    BTreeSet::from_iter(lines).into_iter().collect()
}

/// Returns a member's host names, FQDN first, or `None` if its name is not a valid host name.
fn host_names(member: &Member, fields: &Fields) -> Option<Vec<String>> {
    let name = &member.name;
    if !is_valid_host_name(name) {
        return None;
    }
    match fields.get("domain").and_then(Value::as_str) {
        Some(domain) => Some(vec![format!("{name}.{domain}"), name.clone()]),
        None => Some(vec![name.clone()]),
    }
}

/// Renders a script that replaces two sets of a table in one transaction (nft(8)).
fn render_nftables(table: &str, roster: &Roster) -> String {
    let addresses = roster.current().flat_map(Member::all_addresses);
    let ips: BTreeSet<IpAddr> = addresses.filter_map(|address| Some(address.ip()?.ip())).collect();
    let mut script = format!("add table inet {table}\n");
    for version in [4, 6] {
        let set = format!("inet {table} peerage_members{version}");
        script += &format!("add set {set} {{ type ipv{version}_addr; }}\nflush set {set}\n");
        let of_version = ips.iter().filter(|ip| ip.is_ipv4() == (version == 4));
        script.extend(of_version.map(|ip| format!("add element {set} {{ {ip} }}\n")));
    }
    script
}

fn is_valid_host_name(name: &str) -> bool {
    name.parse::<HostName>().is_ok()
}

/// Returns the servers in the field `list`. Anything but a host name or IP address is dropped, to
/// prevent injection.
fn valid_ntp_servers<'a>(fields: &'a Fields, list: &str) -> Vec<&'a str> {
    let named = fields.get(list).and_then(Value::as_array).into_iter().flatten();
    named
        .filter_map(Value::as_str)
        .filter(|name| is_valid_host_name(name) || name.parse::<IpAddr>().is_ok())
        .collect()
}

/// Renders a timesyncd.conf(5) file, or nothing if there are no servers.
///
/// timesyncd tries the entries of `NTP=` in turn. It uses `FallbackNTP=` only if it knows no other
/// server, and an empty assignment discards the servers of other files.
fn render_timesyncd(fields: &Fields, as_v0_1: bool) -> String {
    let ntp = valid_ntp_servers(fields, "servers").join(" ");
    let fallback = valid_ntp_servers(fields, "fallback").join(" ");
    match (ntp.is_empty(), fallback.is_empty()) {
        _ if as_v0_1 => format!("[Time]\nNTP={ntp}\nFallbackNTP={fallback}\n"),
        (true, true) => String::new(),
        (true, false) => format!("[Time]\nFallbackNTP={fallback}\n"),
        (false, true) => format!("[Time]\nNTP={ntp}\n"),
        (false, false) => format!("[Time]\nNTP={ntp} {fallback}\n"),
    }
}

/// Renders a sources file for chrony (chrony.conf(5)).
fn render_chrony(fields: &Fields) -> String {
    let mut sources = String::new();
    for (list, more) in [("servers", " prefer"), ("fallback", "")] {
        for server in valid_ntp_servers(fields, list) {
            sources += &format!("server {server} iburst{more}\n");
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rendered_files_are_well_formed_and_resist_injection() {
        let fields = |value: Value| -> Fields { serde_json::from_value(value).unwrap() };
        let names =
            json!({"entries": {"nas": ["10.0.0.9", "fd00::9"], "x\n6.6.6.6 bank": ["10.0.0.1"]}});
        assert_eq!(render_hosts(&fields(names), &Roster::default()), "10.0.0.9 nas\nfd00::9 nas\n");
        let time = fields(
            json!({"servers": ["ntp.example.org", "a b", "10.0.0.1"], "fallback": ["b.example"]}),
        );
        assert_eq!(
            render_timesyncd(&time, false),
            "[Time]\nNTP=ntp.example.org 10.0.0.1 b.example\n"
        );
        let sources = "server ntp.example.org iburst prefer\nserver 10.0.0.1 iburst prefer\nserver b.example iburst\n";
        assert_eq!(render_chrony(&time), sources);
    }

    fn render(kind: HostConfigKind, path: &str, fields: Value, is_legacy: bool) -> Vec<Text> {
        let documents = [(path.to_owned(), serde_json::from_value(fields).unwrap())].into();
        let legacy = BTreeSet::from_iter(is_legacy.then(|| path.to_owned()));
        kind.render_files(&documents, &Roster::default(), &legacy).unwrap()
    }

    #[test]
    fn time_zone_alone_leaves_the_ntp_servers_of_the_host() {
        let text = |is_legacy| {
            render(HostConfigKind::Time, "time", json!({"zone": "UTC"}), is_legacy).remove(0).text
        };
        assert_eq!(text(false), "");
        assert_eq!(text(true), "[Time]\nNTP=\nFallbackNTP=\n");
    }

    #[test]
    fn each_trusted_certificate_gets_a_file_named_by_its_content() {
        let pem =
            |body| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let files = |bundle: String, is_legacy| {
            render(HostConfigKind::Trust, "trust/corp", json!({"certificates": bundle}), is_legacy)
        };
        let both = files(format!("# root\n{}{}", pem("AA=="), pem("AQ==")), false);
        assert_eq!([&both[0].text, &both[1].text], [&pem("AA=="), &pem("AQ==")]);
        assert_ne!(both[0].name, both[1].name);
        assert_eq!(files(pem("AQ=="), false), both[1..]);
        assert_eq!(both[1].document_name(), "corp.crt");
        assert_eq!(files(pem("AQ=="), true)[0].name, "corp.crt");
    }
}
