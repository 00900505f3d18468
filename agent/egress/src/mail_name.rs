//! This host's name in mail. Servers commonly reject a name that is not fully qualified (Postfix's
//! `reject_non_fqdn_helo_hostname` and `reject_non_fqdn_sender`).

use std::fs;
use std::net::IpAddr;

use lettre::transport::smtp::extension::ClientId;
use peerage_host::config::host_name;
use peerage_types::address::HostName;

/// Returns the sender of a mail for which none is configured.
pub fn default_sender() -> String {
    // `localdomain` is also what Postfix appends on a host without a domain.
    format!("peerage@{}", own_fqdn().unwrap_or_else(|| format!("{}.localdomain", host_name())))
}

/// Returns the argument of `EHLO`: the FQDN, or else the connection's own address (RFC 5321, section
/// 4.1.4).
pub(super) fn hello_name(own_address: IpAddr) -> ClientId {
    match (own_fqdn(), own_address.to_canonical()) {
        (Some(name), _) => ClientId::Domain(name),
        (None, IpAddr::V4(address)) => ClientId::Ipv4(address),
        (None, IpAddr::V6(address)) => ClientId::Ipv6(address),
    }
}

fn own_fqdn() -> Option<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let resolv_conf = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    find_fqdn(&name, &hosts, &resolv_conf)
}

/// Qualifies a host name from the sources that `hostname --fqdn` uses, without a DNS query.
fn find_fqdn(name: &str, hosts: &str, resolv_conf: &str) -> Option<String> {
    fn words(line: &str) -> std::str::SplitWhitespace<'_> {
        line.split('#').next().unwrap_or_default().split_whitespace()
    }
    let listed = hosts.lines().flat_map(|line| words(line).skip(1)).filter(|other| {
        other.split('.').next().is_some_and(|label| label.eq_ignore_ascii_case(name))
    });
    let searched = resolv_conf.lines().filter_map(|line| {
        let mut words = words(line);
        ["domain", "search"].contains(&words.next()?).then_some(format!("{name}.{}", words.next()?))
    });
    let names = [name].into_iter().chain(listed).map(str::to_owned).chain(searched);
    names.map(|name| name.trim_end_matches('.').to_owned()).find(|name| {
        name.contains('.') && name.parse::<HostName>().is_ok() && name.parse::<IpAddr>().is_err()
    })
}

#[cfg(test)]
mod tests {
    use super::find_fqdn;

    #[test]
    fn fqdn_comes_from_the_host_name_the_hosts_file_or_the_search_domain() {
        let hosts = "127.0.0.1 localhost.localdomain localhost\n#10.0.0.9 pve.old.test\n10.0.0.1 pve pve.lab.test\n";
        assert_eq!(find_fqdn("pve.own.test", hosts, "").unwrap(), "pve.own.test");
        assert_eq!(find_fqdn("pve", hosts, "search dhcp.test").unwrap(), "pve.lab.test");
        assert_eq!(find_fqdn("db", hosts, "search dhcp.test b.test").unwrap(), "db.dhcp.test");
        assert_eq!(find_fqdn("db", hosts, "nameserver 10.0.0.1\nsearch ."), None);
    }
}
