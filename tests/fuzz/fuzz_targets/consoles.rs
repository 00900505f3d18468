//! Fuzzes what a console parses: its messages, Docker's output stream, the XML of a domain, and the
//! descriptions from which a container's isolation is judged.

#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use peerage_api::duplex::{Control, MESSAGE_BYTES_MAX, Message};
use peerage_fuzz::write_seed_corpus;
use peerage_guest::GuestOperation;
use peerage_guest::docker_stream::Demultiplexer;
use peerage_guest::domain::ConsoleDevices;
use peerage_guest::host_access::{docker, incus, oci, procfs};
use serde_json::Value;

const MESSAGES: &str = include_str!("../../../proto/api/src/duplex.golden");
const HOST_MOUNTS: &str = "1 0 8:1 / / rw - ext4 /dev/sda1 rw";
const SAMPLES: [&str; 7] = [
    "\x01\0\0\0\0\0\0\x03out\x02\0\0\0\0\0\0\x03err",
    "<domain><devices><serial type='pty'><alias name='a'/></serial><graphics type='vnc'/></devices></domain>",
    r#"{"HostConfig":{"Privileged":false,"CapAdd":["KILL"],"PidMode":"container:a"},"Mounts":[{"Type":"volume"}]}"#,
    r#"{"expanded_config":{"raw.lxc":""},"expanded_devices":{"a":{"type":"disk","source":"b"}}}"#,
    r#"{"list_consoles":{"source":{"engine":"lxc"},"id":"web","kind":"container"}}"#,
    "9 8 8:1 /srv / rw - ext4 /dev/sda1 rw\n10 9 0:5 /null /dev/null rw - devtmpfs udev rw",
    "0 100000 65536",
];

fuzz_target!(
    init: write_seed_corpus(MESSAGES.lines().chain(SAMPLES).map(|it| it.as_bytes().to_vec())),
    |bytes: &[u8]| check(bytes)
);

fn check(bytes: &[u8]) {
    if let Ok(Message::Data(_, data)) = Message::from_binary(&Bytes::copy_from_slice(bytes)) {
        assert!(!data.is_empty() && data == bytes[1..]);
    }
    assert_eq!(demultiplex(bytes, 3), demultiplex(bytes, usize::MAX));
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Ok(Message::Control(control)) = Message::from_text(text) {
        // A relay encodes each message again.
        let encoded = serde_json::to_string(&control).unwrap();
        if matches!(&control, Control::Open(request) if request.validate().is_ok()) {
            assert!(encoded.len() <= MESSAGE_BYTES_MAX);
        }
        assert_eq!(Message::from_text(&encoded), Ok(control.into()));
    }
    let _ = (
        ConsoleDevices::parse(text),
        procfs::check_uid_map(text),
        procfs::check_mounts(text, HOST_MOUNTS),
    );
    assert!(procfs::check_mounts(text, text).is_err());
    if let Ok(value) = serde_json::from_str::<Value>(text) {
        assert!(
            docker::check_container(&value).is_err() || value["HostConfig"]["Privileged"] == false
        );
        let _ = (
            incus::check_instance(&value),
            oci::check_config(&value),
            docker::is_confined_volume(&value),
        );
    }
    let _ = serde_json::from_str(text).map(|it: GuestOperation| (it.validate(), it.timeout()));
}

fn demultiplex(bytes: &[u8], read_size: usize) -> Option<[Vec<u8>; 2]> {
    let (mut decoder, mut buffer, mut output) =
        (Demultiplexer::default(), BytesMut::new(), [Vec::new(), Vec::new()]);
    for chunk in bytes.chunks(read_size) {
        buffer.extend_from_slice(chunk);
        while let Some((channel, data)) = decoder.decode(&mut buffer).ok()? {
            output[channel as usize].extend(data);
        }
        assert!(buffer.len() < 8);
    }
    decoder.finish(&buffer).ok().map(|()| output)
}
