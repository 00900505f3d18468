//! The settings and the user with which a demo that stays up begins. They are ordinary writes.

use peerage_access_proto::check_password;
use peerage_api::access::{AddGrant, AddGroup, AddUser};
use peerage_api::settings::SetFields;
use serde_json::json;

use super::DATA_CENTER;
use super::node::Node;

pub(super) const USER: &str = "ada";

const GROUP: &str = "auditors";

const NOTES: &str = "This is a demo. Its nodes are agents on one host, and nothing is kept when it ends.\n\n\
    It runs without root, so it cannot create VMs, mount storages or change networks. \
    On a real host, install the package and run `peerage setup` as root. \
    The first node shows the guests of this host, if your user may read them.";

/// Writes the examples, and returns the user's password.
pub(super) async fn add_examples(node: &Node) -> anyhow::Result<String> {
    let client = node.client();
    let comment = "An example: there is no such server";
    for (path, fields) in [
        ("options", json!({"description": NOTES, "email_from": "peerage@example.org"})),
        (
            "storage/nas1",
            json!({"type": "nfs", "server": "nas.example.org", "export": "/export/vm", "content": ["images", "iso"], "disable": true, "comment": comment}),
        ),
        (
            "notify/mail",
            json!({"type": "smtp", "server": "mail.example.org", "mailto": ["ops@example.org"], "disable": true, "comment": comment}),
        ),
    ] {
        let set = serde_json::from_value(fields)?;
        client.call(&SetFields { path: path.to_owned(), set, ..SetFields::default() }).await?;
    }
    let password = generate_password(node.name(), rand::random);
    client.call(&AddGroup { name: GROUP.to_owned(), ..AddGroup::default() }).await?;
    let name = USER.to_owned();
    let groups = vec![GROUP.to_owned()];
    let user = AddUser { name, groups, password: Some(password.clone()), ..AddUser::default() };
    client.call(&user).await?;

    let grant = AddGrant {
        to: format!("group:{GROUP}"),
        role: "Auditor".to_owned(),
        path: "/".to_owned(),
        propagate: true,
        until: None,
        reason: None,
        forbid: false,
    };
    client.call(&grant).await?;
    Ok(password)
}

/// Returns a password that the policy accepts. About one random password in 500 happens to consist
/// of numbers, repetitions and the user's name.
fn generate_password(node: &str, mut random: impl FnMut() -> u128) -> String {
    loop {
        let password = format!("{:020x}", random() >> 48);
        if check_password(&password, &[USER, DATA_CENTER, node]).is_ok() {
            return password;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guessable_password_is_drawn_again() {
        let mut draws = [0x664a_a295_2b2e_2ada_f58f_u128, 0xfbec_dbfa_cebf_daec_fbdb].into_iter();
        let password = generate_password("pve-1", || draws.next().unwrap() << 48);
        assert_eq!(password, "fbecdbfacebfdaecfbdb");
    }
}
