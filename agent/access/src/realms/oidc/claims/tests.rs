//! Tests how the claims of the ID token and of the UserInfo endpoint are combined.

use peerage_access_proto::Realm;
use serde_json::{Value, json};

use super::Claims;

const ADDRESS: &str = "ada@example.org";

/// Returns whether the user gets `ADDRESS`, in a realm that names users after their addresses.
fn accepts_address(mut id_token: Value, user_info: Value) -> bool {
    let mut realm = Realm::default();
    realm.options.username_claim = Some("email".to_owned());
    id_token["sub"] = json!("1");
    let claims = Claims { realm: &realm, id_token, user_info, user_info_error: None };

    let identity = claims.to_identity().unwrap();
    assert_eq!(identity.login, identity.mail.unwrap_or_default());
    identity.login == ADDRESS
}

#[test]
fn address_counts_unless_it_is_marked_as_unverified() {
    for (verified, expected) in
        [(Value::Null, true), (json!(true), true), (json!(false), false), (json!("false"), false)]
    {
        let both = json!({"email": ADDRESS, "email_verified": verified});
        assert_eq!(accepts_address(both.clone(), Value::Null), expected);
        assert_eq!(accepts_address(json!({}), both), expected);

        let address = json!({"email": ADDRESS});
        let flag = json!({"email_verified": verified});
        assert_eq!(accepts_address(address.clone(), flag.clone()), expected);
        assert_eq!(accepts_address(flag, address), expected);
    }
}

#[test]
fn unverified_address_is_not_vouched_for_by_the_other_source() {
    let unverified = json!({"email": ADDRESS, "email_verified": false});
    assert!(!accepts_address(json!({"email_verified": true}), unverified.clone()));
    assert!(!accepts_address(unverified, json!({"email_verified": true})));
}

#[test]
fn verified_address_of_the_token_wins_over_user_info() {
    let user_info = json!({"email": "new@example.org", "email_verified": false});
    assert!(accepts_address(json!({"email": ADDRESS, "email_verified": true}), user_info));
}
