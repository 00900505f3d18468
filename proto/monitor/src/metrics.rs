//! Encodes node metrics for metric servers: the Graphite plaintext protocol, the InfluxDB line
//! protocol, and OTLP over HTTP in JSON (OpenTelemetry Protocol 1.x, "JSON Protobuf Encoding").

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_types::address::bracketed;
use peerage_types::text::url_encoded;
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde_json::{Value, json};

/// The section of the settings that holds the targets.
pub const SECTION: &str = "metrics/";

/// Size of the IPv6 and UDP headers, in bytes.
const HEADER_BYTES: usize = 48;

/// Maximum UDP packet size for InfluxDB, in bytes.
const INFLUX_MTU: usize = 1500;
const INFLUX_TIMEOUT_SECONDS: u64 = 5;

/// The OTLP `aggregationTemporality` value for counters that accumulate from process start.
const CUMULATIVE: u8 = 2;

/// One value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    /// The Prometheus name of the metric.
    pub name: &'static str,
    /// Whether the metric is a monotonic counter.
    pub is_counter: bool,
    /// The name and the value of its label, if it has one.
    pub label: Option<(&'static str, String)>,
    /// The value; a finite number.
    pub value: f64,
}

/// The metrics of one node at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The name of the cluster.
    pub datacenter: String,
    /// The name of the node.
    pub node: String,
    /// The agent's start time, in milliseconds since 1970.
    pub started_ms: u64,
    /// The sample time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The samples, grouped by metric.
    pub samples: Vec<Sample>,
}

/// An encoded report, ready to send to a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// UDP datagrams.
    Datagrams(Vec<String>),
    /// Text to send over a TCP connection.
    Stream(String),
    /// An HTTP request.
    Request(WebRequest),
}

/// The reporting schedule of a target under `metrics/`.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Schedule {
    /// Interval between reports, in seconds.
    pub interval: u64,
}

/// A metric server: a document under `metrics/`, with its secrets decrypted.
#[derive(Debug, Clone, Deserialize)]
pub struct Target {
    /// The name or address of the server.
    pub server: String,
    /// The server's port.
    pub port: u16,
    #[serde(flatten)]
    protocol: Protocol,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase", rename_all_fields = "kebab-case")]
enum Protocol {
    Graphite {
        proto: String,
        path: String,
        timeout: u64,
        mtu: usize,
    },
    Influxdb {
        influxdbproto: String,
        organization: String,
        bucket: String,
        token: Option<String>,
        verify_certificate: bool,
    },
    Opentelemetry {
        otel_protocol: String,
        otel_path: String,
        otel_timeout: u64,
        #[serde(default)]
        otel_headers: BTreeMap<String, String>,
        otel_compression: String,
    },
}

impl Target {
    /// Returns the timeout for sending a report.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(match self.protocol {
            Protocol::Graphite { timeout, .. } => timeout,
            Protocol::Influxdb { .. } => INFLUX_TIMEOUT_SECONDS,
            Protocol::Opentelemetry { otel_timeout, .. } => otel_timeout,
        })
    }

    /// Encodes a report in this target's protocol.
    pub fn payload(&self, report: &Report) -> Payload {
        let at = format!("{}:{}", bracketed(&self.server), self.port);
        match &self.protocol {
            Protocol::Graphite { proto, path, mtu, .. } if proto == "udp" => {
                pack_datagrams(graphite_lines(report, path), *mtu)
            }
            Protocol::Graphite { path, .. } => {
                Payload::Stream(graphite_lines(report, path).collect())
            }
            Protocol::Influxdb { influxdbproto, .. } if influxdbproto == "udp" => {
                pack_datagrams(influx_lines(report), INFLUX_MTU)
            }
            Protocol::Influxdb {
                influxdbproto,
                organization,
                bucket,
                token,
                verify_certificate,
            } => {
                let keep_slashes = false;
                let [org, bucket] =
                    [organization, bucket].map(|name| url_encoded(name, keep_slashes));
                let url = format!("{influxdbproto}://{at}/api/v2/write?org={org}&bucket={bucket}");
                let body = influx_lines(report).collect();
                let mut request = WebRequest::post(url, "text/plain; charset=utf-8", body);
                if let Some(token) = token {
                    request.headers.push(("authorization".to_owned(), format!("Token {token}")));
                }
                Payload::Request(WebRequest { is_verified: *verify_certificate, ..request })
            }
            Protocol::Opentelemetry {
                otel_protocol,
                otel_path,
                otel_headers,
                otel_compression,
                ..
            } => {
                let url = format!("{otel_protocol}://{at}{otel_path}");
                let mut request =
                    WebRequest::post(url, "application/json", otlp_body(report).to_string());
                request.headers.extend(otel_headers.clone());
                request.is_compressed = otel_compression == "gzip";
                Payload::Request(request)
            }
        }
    }
}

/// Renders `PREFIX.NODE.METRIC[.LABEL] VALUE SECONDS` lines.
fn graphite_lines(report: &Report, prefix: &str) -> impl Iterator<Item = String> {
    report.samples.iter().map(move |Sample { name, label, value, .. }| {
        let parts = prefix.split('.').chain([&report.node, name.trim_start_matches("peerage_")]);
        let parts = parts.chain(label.iter().map(|(_, label)| label.as_str()));
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).map(graphite_name).collect();
        format!("{} {value} {}\n", parts.join("."), report.at_ms / 1000)
    })
}

fn graphite_name(part: &str) -> String {
    part.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_")
}

/// Renders `METRIC,TAGS value=VALUE NANOSECONDS` lines.
fn influx_lines(report: &Report) -> impl Iterator<Item = String> {
    let tags = influx_tag("datacenter", &report.datacenter) + &influx_tag("node", &report.node);
    report.samples.iter().map(move |Sample { name, label, value, .. }| {
        let label = label.as_ref().map(|(name, value)| influx_tag(name, value)).unwrap_or_default();
        format!("{name}{tags}{label} value={value} {}\n", format_ms_as_nanoseconds(report.at_ms))
    })
}

fn influx_tag(name: &str, value: &str) -> String {
    let value = value.replace(|c: char| c == '\\' || c.is_control(), "_");
    format!(",{name}={}", value.replace(',', "\\,").replace('=', "\\=").replace(' ', "\\ "))
}

fn otlp_body(report: &Report) -> Value {
    let by_name = report.samples.chunk_by(|a, b| a.name == b.name);
    let metrics = Vec::from_iter(by_name.map(|samples| otlp_metric(report, samples)));
    json!({"resourceMetrics": [{
        "resource": {"attributes": [
            otlp_attribute("service.name", "peerage"),
            otlp_attribute("service.namespace", &report.datacenter),
            otlp_attribute("service.instance.id", &report.node),
        ]},
        "scopeMetrics": [{"scope": {"name": "peerage"}, "metrics": metrics}],
    }]})
}

fn otlp_attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

fn otlp_point(report: &Report, sample: &Sample) -> Value {
    let attributes = sample.label.iter().map(|(key, value)| otlp_attribute(key, value));
    json!({
        "attributes": Vec::from_iter(attributes),
        "startTimeUnixNano": format_ms_as_nanoseconds(report.started_ms),
        "timeUnixNano": format_ms_as_nanoseconds(report.at_ms),
        "asDouble": sample.value,
    })
}

fn otlp_metric(report: &Report, samples: &[Sample]) -> Value {
    let name = samples[0].name;
    let points = Vec::from_iter(samples.iter().map(|sample| otlp_point(report, sample)));
    match samples[0].is_counter {
        true => json!({"name": name, "sum": {
            "dataPoints": points, "aggregationTemporality": CUMULATIVE, "isMonotonic": true,
        }}),
        false => json!({"name": name, "gauge": {"dataPoints": points}}),
    }
}

fn format_ms_as_nanoseconds(ms: u64) -> String {
    (u128::from(ms) * 1_000_000).to_string()
}

/// Packs whole lines into datagrams that fit the MTU.
fn pack_datagrams(lines: impl Iterator<Item = String>, mtu: usize) -> Payload {
    let mut packets: Vec<String> = Vec::new();
    for line in lines {
        match packets.last_mut() {
            Some(last) if last.len() + line.len() + HEADER_BYTES <= mtu => *last += &line,
            _ => packets.push(line),
        }
    }
    Payload::Datagrams(packets)
}

#[cfg(test)]
mod tests {
    use peerage_settings::deserialize_document;

    use super::*;

    #[test]
    fn graphite_and_influxdb_names_are_escaped() {
        let graphite =
            encode_test_report(json!({"type": "graphite", "proto": "tcp", "path": "a.b c"}), 1);
        assert_eq!(graphite, Payload::Stream("a.b_c.pve_1.members.x_y__z 0.5 1700\n".into()));
        let line = "peerage_members,datacenter=Home\\ Lab,node=pve.1,state=x\\,y\\=_z value=0.5 1700001000000\n";
        let influx = encode_test_report(json!({"type": "influxdb"}), 1);
        assert_eq!(influx, Payload::Datagrams(vec![line.into()]));
    }

    #[test]
    fn datagrams_hold_whole_lines_within_mtu() {
        let Payload::Datagrams(packets) =
            encode_test_report(json!({"type": "graphite", "mtu": 512}), 100)
        else {
            panic!("UDP is the default");
        };
        assert!(packets.iter().all(|packet| packet.len() <= 464 && packet.ends_with('\n')));
        assert_eq!((packets.len(), packets.concat().lines().count()), (9, 100));
    }

    #[test]
    fn otlp_groups_points_by_metric() {
        let Payload::Request(request) = encode_test_report(json!({"type": "opentelemetry"}), 2)
        else {
            panic!("OTLP is HTTP");
        };
        assert_eq!(request.url, "https://[fd00::1]:9/v1/metrics");
        let body: Value = serde_json::from_str(&request.body).unwrap();
        let metric = &body["resourceMetrics"][0]["scopeMetrics"][0]["metrics"][0];
        assert_eq!(metric["gauge"]["dataPoints"][1]["timeUnixNano"], "1700001000000");
    }

    fn encode_test_report(mut fields: Value, count: usize) -> Payload {
        (fields["server"], fields["port"]) = (json!("fd00::1"), json!(9));
        let target: Target =
            deserialize_document("metrics/m1", serde_json::from_value(fields).unwrap()).unwrap();
        let label = Some(("state", "x,y=\nz".to_owned()));
        let sample = Sample { name: "peerage_members", is_counter: false, label, value: 0.5 };
        let datacenter = "Home Lab".into();
        let node = "pve.1".into();
        let samples = vec![sample; count];
        target.payload(&Report { datacenter, node, started_ms: 1, at_ms: 1_700_001, samples })
    }
}
