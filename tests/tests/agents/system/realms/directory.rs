//! Runs slapd with StartTLS on port 389 and LDAPS on port 636.

use data_encoding::BASE64;
use peerage_tests::acme::Daemon;
use peerage_tests::skip::require_programs;

use super::site::{PASSWORD, SECRET, Site};

/// Like Active Directory, it accepts a bind with an empty password, and limits only unpaged searches.
const CONFIG: &str = "include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile cert.pem
TLSCertificateKeyFile key.pem
allow bind_anon_dn
sizelimit size.soft=100 size.hard=100 size.prtotal=unlimited
database mdb
dbnosync
suffix dc=org
rootdn cn=root,dc=org
rootpw root
directory .
include extra.conf
access to * by dn.exact=uid=search,dc=org read by * auth
";

pub(super) const ADD_REALM: &str = "realm add corp --type ldap --server ldaps://localhost --base-dn dc=org --bind-dn uid=search,dc=org \
    --secret-stdin --autocreate --sync-interval 24h --map admins=ops";

/// Starts a directory in which ada, bob and eve are in the group `admins`, and joe is in none.
pub(super) fn start_directory(site: &Site) -> Daemon {
    let slapd = start_slapd(site, "");
    let people =
        ["ada", "bob", "eve", "joe"].map(|name| person(&dn(name), name, PASSWORD)).concat();
    let tree = "dn: dc=org\nobjectClass: domain\n\ndn: ou=people,dc=org\nobjectClass: organizationalUnit\n\n";
    modify(
        site,
        &[
            tree,
            &person("uid=search,dc=org", "search", SECRET),
            &people,
            &group("cn=admins,dc=org", &["ada", "bob", "eve"].map(dn)),
        ]
        .concat(),
    );
    slapd
}

/// Starts slapd on its existing data, with more lines of configuration.
pub(super) fn start_slapd(site: &Site, extra: &str) -> Daemon {
    require_programs(&["slapd", "ldapmodify"]);
    site.write("slapd.conf", CONFIG);
    site.write("extra.conf", &format!("{extra}\n"));
    site.start_daemon("slapd -d none -f slapd.conf -h 'ldap://127.0.0.1 ldaps://127.0.0.1'", 636)
}

/// Applies LDIF. A record without a change type is added.
#[track_caller]
pub(super) fn modify(site: &Site, ldif: &str) {
    site.shell(
        "ldapmodify -a -M -x -H ldap://127.0.0.1 -D cn=root,dc=org -w root >/dev/null",
        ldif,
    );
}

pub(super) fn delete(site: &Site, dn: &str) {
    modify(site, &format!("dn: {dn}\nchangetype: delete\n"));
}

pub(super) fn dn(name: &str) -> String {
    format!("uid={name},ou=people,dc=org")
}

pub(super) fn person(dn: &str, uid: &str, password: &str) -> String {
    let [dn, uid, password] = [dn, uid, password].map(|it| BASE64.encode(it.as_bytes()));
    format!(
        "dn:: {dn}\nobjectClass: inetOrgPerson\nuid:: {uid}\ncn: c\nsn: s\nuserPassword:: {password}\n\n"
    )
}

pub(super) fn group(dn: &str, members: &[impl AsRef<str>]) -> String {
    let members = String::from_iter(
        members.iter().map(|it| format!("member:: {}\n", BASE64.encode(it.as_ref().as_bytes()))),
    );
    format!("dn: {dn}\nobjectClass: groupOfNames\n{members}\n")
}
