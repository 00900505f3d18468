//! The preset for Active Directory, against Samba's domain controller.

use peerage_tests::skip::require_programs;
use serde_json::json;

use super::site::{PASSWORD, SECRET, with_site};

/// The server runs only LDAP, and keeps all its files in the test's directory.
const PROVISION: &str = r#"touch empty.conf; chmod 600 key.pem
samba-tool domain provision -s empty.conf --targetdir "$PWD/ad" --realm LAB.TEST --domain LAB --host-name dc1 --dns-backend NONE \
    --host-ip 127.0.0.1 --option 'server services=ldap' --option 'vfs objects=acl_xattr xattr_tdb' --option "log file=$PWD/ad/log" \
    --option "pid directory=$PWD/ad" --option "ncalrpc dir=$PWD/ad/rpc" --option 'interfaces=127.0.0.1' --option 'bind interfaces only=yes' \
    --option "tls keyfile=$PWD/key.pem" --option "tls certfile=$PWD/cert.pem" --option "tls cafile=$PWD/ca.pem""#;

#[test]
fn domain_users_sign_in_with_nested_and_primary_groups_until_they_are_disabled() {
    require_programs(&["samba", "samba-tool"]);
    with_site(1, |site| {
        site.shell(PROVISION, "");
        let tool = |line: &str| site.shell(&format!("samba-tool {line} -s ad/etc/smb.conf"), "");
        for (name, password) in [("search", SECRET), ("ada", PASSWORD), ("bob", PASSWORD)] {
            tool(&format!("user add {name} '{password}' --given-name {name} --surname 'Doe (IT)'"));
        }
        for line in
            ["add team", "add 'VM Admins'", "addmembers team ada", "addmembers 'VM Admins' team"]
        {
            tool(&format!("group {line}"));
        }
        let _samba = site
            .start_daemon("samba --foreground --debug-stdout -M single -s ad/etc/smb.conf", 636);
        // owncloud/core#10834: Domain Users is the primary group, which lists no members.
        site.ok("realm add corp --type ad --server ldap://localhost --fallback-server ldaps://localhost --base-dn dc=lab,dc=test \
            --bind-dn search@lab.test --secret-stdin --autocreate --map 'VM Admins=ops' --map 'Domain Users=dev'");
        site.ok("realm test corp --login ada");
        site.sign_in("ada@corp", "wrong").1.assert_refused("is wrong");
        let sessions = ["ada@corp", "bob@corp"].map(|it| site.session_of(it));

        // carbon-kernel#1478: the sync finds them by their binary GUIDs.
        site.ok("realm sync corp");
        assert_eq!(sessions.each_ref().map(|it| site.session_status(it)), [200, 403]);
        assert_eq!(
            json!(["ada@corp", "bob@corp"].map(|it| site.groups(it))),
            json!([["dev", "ops"], ["dev"]])
        );

        // mattermost#13428.
        tool("user disable ada");
        tool("user setexpiry bob --days=0");
        site.ok("realm sync corp");
        assert_eq!(sessions.map(|it| site.session_status(&it)), [401, 401]);
    });
}
