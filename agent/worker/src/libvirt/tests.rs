//! Tests against a mock of libvirtd, after its `remote_protocol.x` and `virnetprotocol.x`.

use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use peerage_engines::EngineSite;
use peerage_guest::vm::VmId;
use peerage_inventory::Engine;
use peerage_vm::Result;

use super::Libvirt;
use crate::hypervisor::Hypervisor as _;

const LOOKUP_BY_UUID: u32 = 24;
const DESTROY: u32 = 234;

const REPLY: u32 = 1;
const STATUS_OK: u32 = 0;
const STATUS_ERROR: u32 = 1;

const INTERNAL_ERROR: u32 = 1;
const OPERATION_INVALID: u32 = 55;

/// What libvirt says of the domain after the destroy has failed.
#[derive(Clone, Copy)]
enum StateAfterwards {
    Stopped,
    Running,
    Unknown,
}

/// Returns the status and the body of a reply. A domain is an empty name, a UUID and an ID, which
/// is -1 unless it runs. An error is a code, a component and no message.
fn reply_to(procedure: u32, state: StateAfterwards) -> (u32, &'static [u32]) {
    match (procedure, state) {
        (DESTROY, _) => (STATUS_ERROR, &[OPERATION_INVALID, 0, 0]),
        (LOOKUP_BY_UUID, StateAfterwards::Stopped) => (STATUS_OK, &[0, 0, 0, 0, 0, u32::MAX]),
        (LOOKUP_BY_UUID, StateAfterwards::Running) => (STATUS_OK, &[0, 0, 0, 0, 0, 7]),
        (LOOKUP_BY_UUID, StateAfterwards::Unknown) => (STATUS_ERROR, &[INTERNAL_ERROR, 0, 0]),
        // This is an empty list, an empty string, or false.
        _ => (STATUS_OK, &[0]),
    }
}

fn serve(mut stream: UnixStream, state: StateAfterwards) {
    let mut header = [[0; 4]; 7];
    while stream.read_exact(header.as_flattened_mut()).is_ok() {
        let [length, program, version, procedure, _, serial, _] = header.map(u32::from_be_bytes);
        let mut arguments = vec![0; length as usize - size_of_val(&header)];
        stream.read_exact(&mut arguments).unwrap();

        let (status, body) = reply_to(procedure, state);
        let length = (size_of_val(&header) + size_of_val(body)) as u32;
        for word in [length, program, version, procedure, REPLY, serial, status].iter().chain(body)
        {
            stream.write_all(&word.to_be_bytes()).unwrap();
        }
    }
}

fn destroy_with_error(state: StateAfterwards) -> Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("libvirt-sock");
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || serve(listener.accept().unwrap().0, state));

    let mut libvirt = Libvirt::new().unwrap();
    libvirt.site = Some(EngineSite::at_configured_path(Engine::Libvirt.into(), socket));
    libvirt.destroy(&VmId::from_random(1))
}

#[test]
fn destroy_accepts_an_error_after_the_domain_has_stopped() {
    assert_eq!(destroy_with_error(StateAfterwards::Stopped), Ok(()));
}

#[test]
fn destroy_fails_unless_the_domain_is_seen_to_have_stopped() {
    for state in [StateAfterwards::Running, StateAfterwards::Unknown] {
        let error = destroy_with_error(state).unwrap_err();
        assert!(error.message.ends_with(&format!("error {OPERATION_INVALID}")), "{error}");
    }
}

#[test]
fn pid_file_has_the_name_that_libvirt_gives_it() {
    assert_eq!(super::pid_file_name("Ada's R&D, ü"), "Ada&apos;s R&amp;D, ü.pid");
}
