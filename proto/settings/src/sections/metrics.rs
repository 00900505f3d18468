//! Schema of the metric servers that nodes report to.

use super::{COMMENT, DISABLE, Kind, NODES, PORT, Rule, Section, Type, document_type, help};
use crate::format::{HOST, ID, LINE, PASSWORD, URL_PATH};

pub(super) const METRICS: Section = Section {
    name: "metrics",
    help: help("Servers that receive the cluster's metrics", "資料中心指標的傳送目標"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "interval",
            Kind::Whole(1, 3600),
            "How often each node sends, in seconds",
            "各節點傳送的間隔（秒）",
        )
        .with_default("10"),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: TYPES,
};

const TYPES: &[Type] = &[
    document_type("graphite", "A Graphite server", "Graphite 伺服器", &[SERVER, GRAPHITE]),
    document_type("influxdb", "An InfluxDB server", "InfluxDB 伺服器", &[SERVER, INFLUXDB]),
    document_type(
        "opentelemetry",
        "An OpenTelemetry collector",
        "OpenTelemetry 收集器",
        &[SERVER, OPENTELEMETRY],
    ),
];

const SERVER: &[Rule] = &[Rule::new("server", Kind::Text(HOST), "The server", "伺服器").required()];

const GRAPHITE: &[Rule] = &[
    Rule::new("port", PORT, "The port", "連接埠").with_default("2003"),
    Rule::new("proto", Kind::Choice(&["udp", "tcp"]), "The protocol", "通訊協定")
        .with_default("udp"),
    Rule::new("path", Kind::Text(LINE), "The prefix of the metric names", "指標名稱的開頭")
        .with_default("peerage"),
    Rule::new(
        "timeout",
        Kind::Whole(1, 600),
        "The connection timeout, in seconds",
        "連線逾時（秒）",
    )
    .with_default("1"),
    Rule::new(
        "mtu",
        Kind::Whole(512, 65_536),
        "The maximum UDP packet size, in bytes",
        "UDP 最大封包（位元組）",
    )
    .with_default("1500"),
];

const INFLUXDB: &[Rule] = &[
    Rule::new("port", PORT, "The port", "連接埠").required(),
    Rule::new("influxdbproto", Kind::Choice(&["udp", "http", "https"]), "The protocol", "通訊協定")
        .with_default("udp"),
    Rule::new("organization", Kind::Text(LINE), "The organization", "組織").with_default("peerage"),
    Rule::new("bucket", Kind::Text(LINE), "The bucket", "儲存區").with_default("peerage"),
    Rule::new("token", Kind::Text(PASSWORD), "The access token", "存取權杖").secret(),
    Rule::new(
        "verify-certificate",
        Kind::Switch,
        "Check the certificate of the server",
        "檢查伺服器憑證",
    )
    .with_default("true"),
];

const OPENTELEMETRY: &[Rule] = &[
    Rule::new("port", PORT, "The port", "連接埠").with_default("4318"),
    Rule::new("otel-protocol", Kind::Choice(&["https", "http"]), "The protocol", "通訊協定")
        .with_default("https"),
    Rule::new("otel-path", Kind::Text(URL_PATH), "The path of the collector", "收集器路徑")
        .with_default("/v1/metrics"),
    Rule::new(
        "otel-timeout",
        Kind::Whole(1, 10),
        "The request timeout, in seconds",
        "請求逾時（秒）",
    )
    .with_default("5"),
    Rule::new("otel-headers", Kind::Named(&Kind::Text(PASSWORD)), "Additional headers", "其他標頭")
        .secret(),
    Rule::new(
        "otel-compression",
        Kind::Choice(&["gzip", "none"]),
        "How the requests are compressed",
        "請求壓縮方式",
    )
    .with_default("gzip"),
];
