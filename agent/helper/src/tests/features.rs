//! The helper's advertisement of features.

use peerage_types::features::Features;

use super::TestHelper;

#[tokio::test]
async fn helper_advertises_its_features_with_an_empty_allowlist() {
    let host = TestHelper::with_allowlist("");
    assert_eq!(host.client.advertised_features().await, Some(Features::current()));
}
