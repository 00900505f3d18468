//! Opens the source of an import, and translates the VM that it describes.

use std::fs;
use std::io::{Cursor, Read as _};
use std::sync::mpsc::Receiver;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use peerage_guest::vm::import::{HEAD_BYTES, ImportOptions, ImportSource, LocalVm, SourceVm};
use peerage_guest::vm::{VmId, printable};
use peerage_helper::vms::IMPORT_PERMIT_EXTENSION;
use peerage_inventory::Kind;
use peerage_vm::archive::ova::{Ova, seek_descriptor};
use peerage_vm::archive::vma::VmaHeader;
use peerage_vm::import::ForeignVm;
use peerage_vm::import::ovf::{self, OvfVm};
use peerage_vm::import::pve::{self, PveSource};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::archive_files;
use super::archive_reader::{ArchiveKind, ArchiveReader};
use super::container::ContainerSource;
use super::firmware::{StateVolumes, state_kind};
use super::local_disks::LocalDisks;
use super::pipeline::{self, Destination};
use crate::channel::frame_reader::FrameReader;
use crate::error::{AtPath as _, damaged};
use crate::operations::adopt::PERMIT_LIFETIME;
use crate::worker::Worker;

/// What a source has turned out to describe.
pub(super) enum Guest {
    Vm(Box<Source>),
    Container(Box<ContainerSource>),
}

impl Guest {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Vm(_) => Kind::Vm,
            Self::Container(_) => Kind::Container,
        }
    }

    pub(super) fn summary(&self) -> &SourceVm {
        match self {
            Self::Vm(source) => &source.vm.summary,
            Self::Container(source) => &source.container.summary,
        }
    }
}

pub(super) struct Source {
    pub(super) vm: ForeignVm,
    pub(super) data: SourceData,
}

/// The data of the disks, none of which has been read yet.
pub(super) enum SourceData {
    Vma(ArchiveReader, VmaHeader),
    Ova(ArchiveReader, Ova),
    Local(LocalDisks),
}

impl Source {
    pub(super) fn open(
        worker: &Worker,
        source: &ImportSource,
        options: &ImportOptions,
        frames: Receiver<Vec<u8>>,
    ) -> Result<Guest> {
        let reader = match source {
            ImportSource::Local(permit) => {
                return Ok(Guest::Vm(Self::open_local(worker, permit, options)?.into()));
            }
            ImportSource::Stored(scope, name) => {
                let file = archive_files::open(worker, scope, name)?;
                ArchiveReader::from_file(worker, name.as_str(), file)?
            }
            ImportSource::Upload(name) => {
                // A query gets only the start, and must read it all: a frame that arrives after its
                // reader is gone cancels the request.
                let name = printable(name);
                let mut rest = FrameReader::new(frames);
                let mut head = Vec::new();
                (&mut rest).take(HEAD_BYTES as u64 + 1).read_to_end(&mut head).at(&name)?;
                ArchiveReader::new(worker, &name, Cursor::new(head).chain(rest), None)?
            }
        };
        Ok(match reader.kind {
            ArchiveKind::Vma => Guest::Vm(Self::open_vma(reader, options)?.into()),
            ArchiveKind::Ova => Guest::Vm(Self::open_ova(reader, options)?.into()),
            ArchiveKind::Container => {
                Guest::Container(ContainerSource::open(reader, options)?.into())
            }
        })
    }

    fn open_vma(mut reader: ArchiveReader, options: &ImportOptions) -> Result<Self> {
        let header = reader.decode(VmaHeader::read)?;
        let source = PveSource {
            file_name: reader.name.clone(),
            config: header.config.clone(),
            firewall: Some(header.firewall.clone()),
            sizes: header.devices.iter().map(|device| (device.key.clone(), device.size)).collect(),
        };
        Self::of_proxmox(&source, options, SourceData::Vma(reader, header))
    }

    fn open_ova(mut reader: ArchiveReader, options: &ImportOptions) -> Result<Self> {
        let mut ova = Ova::default();
        // Only in a file that can seek may the descriptor follow a disk.
        let descriptor = match &reader.plain_file {
            Some(file) => seek_descriptor(file).map_err(|error| damaged(&reader.name, error))?,
            None => reader.decode(|input| ova.read_descriptor(input))?,
        };
        let Some(descriptor) = descriptor else {
            fail!(
                Invalid,
                "{} does not start with an .ovf file: if it has one, unpack the archive, and pack \
                 it again with `tar -cf NEW.ova *.ovf *.vmdk*`",
                reader.name
            );
        };

        let OvfVm { vm, files } =
            ovf::translate(&descriptor, options.member.as_deref(), &options.drop)?;
        ova.missing = files;
        Ok(Self::new(vm, &descriptor, SourceData::Ova(reader, ova)))
    }

    fn open_local(worker: &Worker, permit: &VmId, options: &ImportOptions) -> Result<Self> {
        if worker.state.age(permit, IMPORT_PERMIT_EXTENSION).is_none_or(|age| age > PERMIT_LIFETIME)
        {
            fail!(
                NotAllowed,
                "only root on the host can import its files, with `peerage guest import`"
            );
        }
        let path = worker.state.path(permit, IMPORT_PERMIT_EXTENSION);
        let LocalVm { file_name, config, firewall, volumes } =
            serde_json::from_slice(&fs::read(&path).at(&path)?).at(&path)?;

        let disks = LocalDisks::open(worker, &volumes)?;
        let source = PveSource { file_name, config, firewall, sizes: disks.sizes() };
        Self::of_proxmox(&source, options, SourceData::Local(disks))
    }

    fn of_proxmox(source: &PveSource, options: &ImportOptions, data: SourceData) -> Result<Self> {
        if options.member.is_some() {
            fail!(Invalid, "--member applies only to an OVA: leave it out");
        }
        let description = serde_json::json!([source.config, source.firewall, source.sizes]);
        Ok(Self::new(pve::translate(source, &options.drop)?, &description.to_string(), data))
    }

    fn new(mut vm: ForeignVm, description: &str, data: SourceData) -> Self {
        vm.summary.digest = HEXLOWER.encode(digest(&SHA256, description.as_bytes()).as_ref());
        Self { vm, data }
    }
}

impl SourceData {
    /// Fills the new volumes of `spec`, durably.
    pub(super) fn copy(
        &mut self,
        worker: &Worker,
        vm: &ForeignVm,
        spec: &mut VmSpec,
    ) -> Result<StateVolumes> {
        let keys = vm.disk_keys();
        let destination_of = |key: &str| match keys.iter().position(|disk| *disk == key) {
            Some(index) => Some(Destination::Disk(index)),
            None => state_kind(key).map(Destination::State),
        };
        match self {
            Self::Vma(reader, header) => {
                let destinations: Vec<_> =
                    header.devices.iter().map(|device| destination_of(&device.key)).collect();
                pipeline::run(worker, spec, &destinations, |sink| {
                    reader.decode(|input| header.read_data(input, sink))
                })
            }
            Self::Ova(reader, ova) => {
                let destinations: Vec<_> = keys.iter().map(|key| destination_of(key)).collect();
                let volumes = pipeline::run(worker, spec, &destinations, |sink| {
                    reader.decode(|input| ova.read_disks(input, sink))
                })?;
                for name in ova.verify()? {
                    worker.channel.warn(format_args!(
                        "{name} was not compared with the OVA's manifest, which has an unusual \
                         algorithm"
                    ));
                }
                Ok(volumes)
            }
            Self::Local(disks) => disks.copy(worker, spec, destination_of),
        }
    }
}
