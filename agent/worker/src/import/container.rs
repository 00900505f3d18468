//! Imports a container from its vzdump archive, which starts with its configuration.

use std::io::{self, Cursor, Read};

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use peerage_guest::vm::import::pve_config::CONFIG_BYTES_MAX;
use peerage_guest::vm::import::{HEAD_BYTES, ImportOptions, ImportOrder};
use peerage_guest::vm::{VmDetails, VmErrorKind};
use peerage_types::text::decode_text;
use peerage_vm::archive::ArchiveError;
use peerage_vm::container::tar::TarReader;
use peerage_vm::container::{ForeignContainer, PCT_CONFIG, PCT_FIREWALL, setup};
use peerage_vm::{Result, fail};

use super::archive_reader::ArchiveReader;
use crate::container::Containers;
use crate::container::tree::Layout;
use crate::new_guest::FinalState;
use crate::worker::Worker;

/// An archive whose configuration has been read.
pub(super) struct ContainerSource {
    pub(super) container: ForeignContainer,
    /// The part of the archive that has been read.
    head: Vec<u8>,
    reader: ArchiveReader,
}

/// Keeps a copy of what is read.
struct Recorder<'r> {
    input: &'r mut dyn Read,
    copy: &'r mut Vec<u8>,
}

impl Read for Recorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.copy.extend(&buffer[..length]);
        Ok(length)
    }
}

impl ContainerSource {
    pub(super) fn open(mut reader: ArchiveReader, options: &ImportOptions) -> Result<Self> {
        let mut head = Vec::new();
        let description = reader.decode(|input| {
            let input = Recorder { input, copy: &mut head }.take(HEAD_BYTES as u64);
            read_description(TarReader::new(input, |_, _| None))
        })?;
        let Some((config, firewall)) = description else {
            fail!(
                Invalid,
                "{} does not start with {PCT_CONFIG}, as one from vzdump does",
                reader.name
            );
        };

        let mut container = ForeignContainer::parse(&reader.name, &config, &options.drop)?;
        let digest_input = format!("{firewall}\0{config}");
        container.set_firewall(firewall);
        container.summary.digest =
            HEXLOWER.encode(digest(&SHA256, digest_input.as_bytes()).as_ref());
        Ok(Self { container, head, reader })
    }

    pub(super) fn import(self, worker: &Worker, order: &ImportOrder) -> Result<VmDetails> {
        let Self { container, head, reader } = self;
        let containers = Containers::new(worker)?;
        let (plan, differences, imported_rules) =
            container.plan(&containers, &order.id, &order.options)?;
        // The size of its files is known only once they are unpacked.
        containers.check_space(&plan.spec.root, 0)?;
        let details = containers.build(plan, FinalState::Stopped, |spec| {
            let mut root = containers.stage_empty(spec)?;
            let name = reader.name.clone();
            let input = Cursor::new(head).chain(reader.into_input());
            root.unpack(&worker.channel, &name, input, Layout::Vzdump)?;
            setup::set_up_imported(&mut root)?;
            Ok(root)
        })?;
        Ok(VmDetails { differences, imported_rules, ..details })
    }
}

/// Returns the configuration, and the firewall rules that follow it.
fn read_description(mut archive: TarReader<impl Read>) -> io::Result<Option<(String, String)>> {
    if !archive.next_entry()?.is_some_and(|entry| entry.has_path(PCT_CONFIG)) {
        return Ok(None);
    }
    let config = read_member(&mut archive, "configuration", "shorten its notes")?;
    let mut firewall = Vec::new();
    if archive.next_entry()?.is_some_and(|entry| entry.has_path(PCT_FIREWALL)) {
        firewall = read_member(&mut archive, "firewall", "move its IP sets to the cluster")?;
    }
    let config = decode_text(&config).map_err(ArchiveError::Text)?;
    Ok(Some((config, String::from_utf8_lossy(&firewall).into_owned())))
}

fn read_member(archive: &mut impl Read, what: &str, remedy: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    archive.take(CONFIG_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > CONFIG_BYTES_MAX {
        return Err(io::Error::other(VmErrorKind::Invalid.error(format_args!(
            "the container's {what} exceeds the limit of {CONFIG_BYTES_MAX} bytes: {remedy}, and run \
             vzdump again"
        ))));
    }
    Ok(bytes)
}
