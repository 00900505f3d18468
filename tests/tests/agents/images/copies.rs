//! The refusals of a copy between nodes. The copy itself needs two hosts: see `vms::long::images`.

use peerage_tests::Fleet;
use peerage_tests::clients::https::request_with_token;

use super::ImageSite;
use super::permissions::create_token;

#[test]
fn copy_needs_both_privileges_and_an_image() {
    let site = ImageSite::new(Fleet::create(2));
    for (name, privileges, status) in [
        ("ada", "settings.images settings.use", 404),
        ("bob", "settings.use", 403),
        ("cy", "settings.images", 403),
    ] {
        let token = create_token(&site, name, privileges, "store");
        let request = |line, body| request_with_token(&site.fleet[0], &token, line, body);
        assert_eq!(request("POST /api/v1/images/store/a.raw/copy", "{}").0, status, "{name}");
        assert_eq!(request("GET /api/v1/images/store/a.raw/send", "").0, 403, "{name}");
    }
}
