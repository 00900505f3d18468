//! Any request to Incus or LXD, for the root worker that manages peerage's containers.

use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::http::{EngineHttpClient, parse_json};

/// A connection with all of the engine's privileges.
pub struct IncusAdmin(EngineHttpClient);

/// The answer to a request that the engine has accepted.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct IncusAnswer {
    /// What was asked for.
    pub metadata: Value,
    /// The path of the background operation that the request has started, or an empty string.
    pub operation: String,
    /// Why the request has failed, or an empty string.
    pub error: String,
}

impl IncusAdmin {
    /// Prepares a connection. Unlike a listing, its first request starts an engine that waits for
    /// socket activation.
    pub fn new(site: &EngineSite) -> Self {
        let site = EngineSite::at_configured_path(site.source, site.place.clone());
        Self(EngineHttpClient::new(&site))
    }

    /// Sends a request. Returns `None` if a `GET` names something that does not exist.
    ///
    /// # Errors
    /// The engine does not answer, or refuses.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Option<IncusAnswer>, EngineError> {
        let method = Method::from_bytes(method.as_bytes()).map_err(EngineError::failed)?;
        let is_lookup = method == Method::GET;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.0.request(method, path, &body).await?;
        // The engine closes an idle connection, as while a migration sends its data. The worker's
        // runtime runs only during a request, so it would not notice that before the next one.
        self.0.close();
        let status = response.status();
        let answer: IncusAnswer = parse_json(response.into_body()).await?;
        match status {
            StatusCode::NOT_FOUND if is_lookup => Ok(None),
            _ if status.is_success() => Ok(Some(answer)),
            _ => Err(EngineError::failed(answer.error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc::channel;
    use std::thread;

    use peerage_inventory::Engine;
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn request_succeeds_after_the_engine_has_closed_an_idle_connection() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("unix.socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let (sender, connections) = channel();
        thread::spawn(move || {
            for stream in listener.incoming().take(2) {
                let mut stream = stream.unwrap();
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").unwrap();
                sender.send(stream).unwrap();
            }
        });

        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let site = EngineSite::at_configured_path(Engine::Incus.into(), socket);
        let mut admin = IncusAdmin::new(&site);
        for _ in 0..2 {
            assert!(runtime.block_on(admin.request("GET", "/1.0", &Value::Null)).is_ok());
            drop(connections.recv().unwrap());
        }
    }
}
