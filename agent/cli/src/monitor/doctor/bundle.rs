//! Writes the support archive of `peerage doctor --bundle`.
//!
//! It has only what is listed here. The values of settings, the logs of guests and the data
//! directory are left out, since they can hold secrets.

use std::fs::{self, OpenOptions};
use std::io;
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use flate2::Compression;
use flate2::write::GzEncoder;
use peerage_api::cluster::links::GetLinks;
use peerage_api::cluster::members::ListMembers;
use peerage_api::cluster::node::GetStatus;
use peerage_api::monitor::logs::GetAgentLog;
use peerage_api::monitor::resources::GetHost;
use peerage_api::monitor::tasks::ListTasks;
use peerage_api::redact::redact;
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;
use serde_json::{Value, json};

use super::Row;
use crate::Client;
use crate::host::config::Setting;

const LOG_LINES: u32 = 2_000;

pub(super) async fn write_bundle(
    path: &Path,
    rows: &[Row],
    config: Option<Vec<Setting>>,
    client: &Client,
) -> Result<(), ApiError> {
    let status = client.call(&GetStatus {}).await;
    let mut files = vec![
        ("doctor", to_json(&Ok(rows))),
        ("config", to_json(&Ok(config))),
        ("status", to_json(&status)),
    ];
    if let Ok(node) = status.map(|status| status.node.id) {
        files.push(("members", to_json(&client.call(&ListMembers {}).await)));
        files.push(("links", to_json(&client.call(&GetLinks {}).await)));
        let host = GetHost { node: node.clone(), check_disks: false };
        files.push(("host", to_json(&client.call(&host).await)));
        let limit = NonZeroU32::new(ListTasks::LIMIT_MAX);
        let tasks = ListTasks { limit, ..ListTasks::default() };
        files.push(("tasks", to_json(&client.call(&tasks).await)));
        let log = GetAgentLog { node, tail: Some(LOG_LINES), ..GetAgentLog::default() };
        files.push(("log", to_json(&client.call(&log).await)));
    }

    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file
        .and_then(|file| write_archive(file, &files).inspect_err(|_| drop(fs::remove_file(path))));
    written.map_err(|error| {
        ApiError::new(ErrorCode::Failed, format!("{} cannot be written: {error}", path.display()))
            .hint("specify a file that does not exist yet")
    })
}

/// Returns a response, or the error in its place, without the secrets that it may quote.
fn to_json(response: &Result<impl Serialize, ApiError>) -> Vec<u8> {
    let mut json = match response {
        Ok(value) => json!(value),
        Err(error) => json!({"error": error.message}),
    };
    redact_strings(&mut json);
    serde_json::to_vec_pretty(&json).unwrap_or_default()
}

fn redact_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = redact(text),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(fields) => fields.values_mut().for_each(redact_strings),
        _ => {}
    }
}

fn write_archive(file: fs::File, files: &[(&str, Vec<u8>)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("peerage-doctor/{name}.json"), &bytes[..])?;
    }
    archive.into_inner()?.finish().map(drop)
}
