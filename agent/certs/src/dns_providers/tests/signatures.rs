//! SigV4 against signatures that AWS's own tools produce.

use std::time::{Duration, SystemTime};

use peerage_types::web_request::WebRequest;

use super::mock::START;
use crate::dns_providers::sigv4::Signer;

/// Returns the `Authorization` header for the example credentials of the AWS documentation.
fn authorization(mut request: WebRequest, service: &str, session_token: Option<&str>) -> String {
    let key_id = "AKIDEXAMPLE";
    let secret_key = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
    let signer = Signer { key_id, secret_key, session_token, region: "us-east-1", service };
    signer.sign(&mut request, SystemTime::UNIX_EPOCH + Duration::from_secs(START));
    request.headers.pop().unwrap().1
}

/// The `ListUsers` example of "Signature Version 4 signing process" in the AWS General Reference.
#[test]
fn signature_matches_the_published_example() {
    let url = "https://iam.amazonaws.com/?Action=ListUsers&Version=2010-05-08".to_owned();
    let media_type = "application/x-www-form-urlencoded; charset=utf-8";
    let request =
        WebRequest { method: "GET".into(), ..WebRequest::post(url, media_type, String::new()) };
    assert_eq!(
        authorization(request, "iam", None),
        "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/iam/aws4_request, \
         SignedHeaders=content-type;host;x-amz-date, \
         Signature=5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7"
    );
}

/// The expected signature is that of botocore's `SigV4Auth`.
#[test]
fn signature_covers_body_port_query_and_session_token() {
    let url = "http://127.0.0.1:8053/2013-04-01/hostedzone/Z1/rrset/?b=x%2Fy&a=1".to_owned();
    let request = WebRequest::post(url, "application/xml", "<a/>".to_owned());
    let signature = "cc978faffa0fe0a9d0e9a153c44738390751e5e55aede82666ee490708c360de";
    assert!(authorization(request, "route53", Some("token")).ends_with(signature));
}
