//! Imports a container from its vzdump archive, which starts with its configuration.

use std::io::{self, Cursor, Read};

use data_encoding::HEXLOWER;
use peerage_guest::vm::import::pve_config::CONFIG_BYTES_MAX;
use peerage_guest::vm::import::{HEAD_BYTES, ImportOptions, ImportOrder};
use peerage_guest::vm::{VmDetails, VmErrorKind};
use peerage_types::text::decode_text;
use peerage_vm::archive::ArchiveError;
use peerage_vm::container::tar::{EntryKind, TarReader};
use peerage_vm::container::{ForeignContainer, PCT_CONFIG, PCT_FIREWALL, setup};
use peerage_vm::{Result, fail};
use ring::digest::{SHA256, digest};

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
        let Some((config, has_firewall)) = description else {
            fail!(
                Invalid,
                "{} does not start with {PCT_CONFIG}, as one from vzdump does",
                reader.name
            );
        };

        let mut container = ForeignContainer::parse(&reader.name, &config, &options.drop)?;
        if has_firewall {
            container.note_firewall();
        }
        let digest_input = format!("{has_firewall} {config}");
        container.summary.digest =
            HEXLOWER.encode(digest(&SHA256, digest_input.as_bytes()).as_ref());
        Ok(Self { container, head, reader })
    }

    pub(super) fn import(self, worker: &Worker, order: &ImportOrder) -> Result<VmDetails> {
        let Self { container, head, reader } = self;
        let containers = Containers::new(worker)?;
        let (plan, differences) = container.plan(&containers, &order.id, &order.options)?;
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
        Ok(VmDetails { differences, ..details })
    }
}

/// Returns the configuration, and whether firewall rules follow it.
fn read_description(mut archive: TarReader<impl Read>) -> io::Result<Option<(String, bool)>> {
    if !archive.next_entry()?.is_some_and(|entry| entry.has_path(PCT_CONFIG)) {
        return Ok(None);
    }
    let mut config = Vec::new();
    archive.by_ref().take(CONFIG_BYTES_MAX as u64 + 1).read_to_end(&mut config)?;
    if config.len() > CONFIG_BYTES_MAX {
        return Err(io::Error::other(VmErrorKind::Invalid.error(format_args!(
            "the container's configuration exceeds the limit of {CONFIG_BYTES_MAX} bytes: shorten its \
             notes, and run vzdump again"
        ))));
    }
    let has_firewall = archive.next_entry()?.is_some_and(|entry| {
        entry.has_path(PCT_FIREWALL) && !matches!(entry.kind, EntryKind::File { size: 0, .. })
    });
    Ok(Some((decode_text(&config).map_err(ArchiveError::Text)?, has_firewall)))
}
