//! The settings and the user with which a demo that stays up begins. They are ordinary writes.

use peerage_proto::api::access::{AddGrant, AddGroup, AddUser};
use peerage_proto::api::settings::SetFields;
use serde_json::json;

use super::node::Node;

/// The name of the example user.
pub(super) const USER: &str = "ada";

const GROUP: &str = "auditors";

const NOTES: &str = "This is a demo. Its nodes are agents on one host, and nothing is kept when it ends.\n\n\
    No helper runs, so storage and networks that you add report that they cannot be applied. \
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
    let password = format!("{:020x}", rand::random::<u128>() >> 48);
    client.call(&AddGroup { name: GROUP.to_owned(), ..AddGroup::default() }).await?;
    let name = USER.to_owned();
    let groups = vec![GROUP.to_owned()];
    client
        .call(&AddUser { name, groups, password: Some(password.clone()), ..AddUser::default() })
        .await?;
    let to = format!("group:{GROUP}");
    let role = "Auditor".to_owned();
    let path = "/".to_owned();
    client
        .call(&AddGrant {
            to,
            role,
            path,
            propagate: true,
            until: None,
            reason: None,
            forbid: false,
        })
        .await?;
    Ok(password)
}
