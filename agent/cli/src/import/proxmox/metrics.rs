//! Maps status.cfg, and the tokens in priv/metricserver, to `metrics/`.

use serde_json::Value;

use super::ConfigDir;
use super::syntax::{Section, decode_base64};
use crate::import::documents::Draft;
use crate::import::report::Report;

/// Proxmox VE's default for the Graphite path and the InfluxDB organization and bucket.
const DEFAULT_NAME: &str = "proxmox";

pub(super) fn map_metric_servers(dir: &ConfigDir, report: &mut Report) -> Vec<Draft> {
    let sections = dir.sections("status.cfg", report);
    sections.iter().filter_map(|section| map_section(section, dir, report)).collect()
}

fn map_section(section: &Section, dir: &ConfigDir, report: &mut Report) -> Option<Draft> {
    let mut draft = section.to_draft("metrics");
    if section.kind == "graphite" {
        draft.set_default("path", DEFAULT_NAME);
    }
    if section.kind == "influxdb" {
        draft.set_default("organization", DEFAULT_NAME);
        draft.set_default("bucket", DEFAULT_NAME);
        let file = format!("priv/metricserver/{}.pw", section.id);
        let text = dir.read_for(&draft.path, &file, report)?;
        if let Some(token) = text.lines().next().filter(|token| !token.is_empty()) {
            draft.set("token", token);
        }
    }
    if draft.fields.contains_key("api-path-prefix") {
        draft.disable("without api-path-prefix it would send to another URL");
    }
    if let Some(headers) = draft.take("otel-headers") {
        match decode_base64(&headers).and_then(|json| serde_json::from_str::<Value>(&json).ok()) {
            Some(headers) => draft.set("otel-headers", headers),
            None => {
                report.skip(&draft.item("otel-headers"), "it is not JSON in base64");
                draft.disable("a field is missing");
            }
        }
    }
    Some(draft)
}
