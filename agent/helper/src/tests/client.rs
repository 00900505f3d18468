//! Tests of the client against a helper that fails.

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixListener;

use crate::HelperClient;

#[tokio::test]
async fn helper_that_stops_during_a_request_is_explained() {
    for reads_request in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            if reads_request {
                BufReader::new(stream).read_line(&mut String::new()).await.unwrap();
            }
        });

        let error = HelperClient::at(socket).list_capabilities().await.unwrap_err().to_string();
        assert!(error.contains("did not send a complete answer"), "{error}");
    }
}
