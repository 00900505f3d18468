//! Parses the values of the options for disks, network cards and the CD drive.

use std::collections::BTreeSet;
use std::str::FromStr;

use peerage_api::guests::vms::fields::{
    CD_FIELDS, DISK_FIELDS, DISK_SIZE, DeviceField, NIC_FIELDS, ValueError,
};
use peerage_api::guests::vms::{
    ByteSize, CdChange, CdOptions, DiskChange, DiskGrowth, DiskMove, DiskOptions, ImageRef,
    NicChange, NicOptions,
};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DeviceError {
    #[error(transparent)]
    Size(<ByteSize as FromStr>::Err),
    #[error(transparent)]
    Image(<ImageRef as FromStr>::Err),
    #[error("write STORAGE:SIZE, SIZE or STORAGE, such as nas1:20G")]
    Disk,
    #[error("write DISK=SIZE or DISK=+SIZE, such as disk0=+10G")]
    Growth,
    #[error("write DISK=STORAGE, such as disk0=nas1")]
    Move,
    #[error("a disk cannot shrink")]
    Shrink,
    #[error("write NETWORK[,tag=N][,mac=M], such as vmbr0,tag=20")]
    Net,
    #[error(transparent)]
    Value(ValueError),
    #[error("write CARD=NETWORK[,tag=N][,mac=M], such as net0=vmbr0,tag=20")]
    NetChange,
    #[error("write DISK,KEY=VALUE, such as disk0,bus=scsi,ssd=true")]
    DiskChange,
    #[error("write DRIVE=IMAGE, DRIVE=none or DRIVE,KEY=VALUE, such as cdrom1=nas1/drivers.iso")]
    CdChange,
    #[error("{0:?} is not KEY=VALUE with one of these keys, each given once: {1}")]
    Key(String, String),
    #[error("{0}={1} is not one of these: {2}")]
    Choice(&'static str, String, String),
}

/// A value for which `none` may be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OrNone<T> {
    None,
    Value(T),
}

impl<T> OrNone<T> {
    pub(super) fn into_value(self) -> Option<T> {
        match self {
            Self::None => None,
            Self::Value(value) => Some(value),
        }
    }
}

/// Parses `STORAGE:SIZE`, `SIZE` or `STORAGE`, followed by any other fields.
pub(super) fn parse_disk(text: &str) -> Result<DiskOptions, DeviceError> {
    let mut parts = text.split(',');
    let mut disk = parse_storage_and_size(parts.next().unwrap_or_default())?;
    set_disk_fields(&mut disk, parts)?;
    Ok(disk)
}

/// Parses `DISK,KEY=VALUE` with one pair or more.
pub(super) fn parse_disk_change(text: &str) -> Result<DiskChange, DeviceError> {
    let (disk, pairs) = text.split_once(',').ok_or(DeviceError::DiskChange)?;
    if disk.is_empty() || disk.contains('=') {
        return Err(DeviceError::DiskChange);
    }
    let mut to = DiskOptions::default();
    set_disk_fields(&mut to, pairs.split(','))?;
    Ok(DiskChange { disk: disk.to_owned(), to })
}

fn set_disk_fields<'t>(
    disk: &mut DiskOptions,
    pairs: impl Iterator<Item = &'t str>,
) -> Result<(), DeviceError> {
    // The size is positional, so `size=` is not among the keys.
    let fields = DISK_FIELDS.iter().filter(|field| field.key != DISK_SIZE).collect();
    set_fields(disk, fields, pairs)
}

/// Parses `IMAGE` or `none`, followed by any other fields.
pub(super) fn parse_cd(text: &str) -> Result<CdOptions, DeviceError> {
    let mut parts = text.split(',');
    let iso = parse_iso_or_none(parts.next().unwrap_or_default())?.into_value();
    let mut cd = CdOptions { eject: iso.is_none(), iso, ..CdOptions::default() };
    set_fields(&mut cd, CD_FIELDS.iter().collect(), parts)?;
    Ok(cd)
}

/// Parses `DRIVE=IMAGE` or `DRIVE`, followed by any other fields.
pub(super) fn parse_cd_change(text: &str) -> Result<CdChange, DeviceError> {
    let end_of_name = text.find(['=', ',']).ok_or(DeviceError::CdChange)?;
    let (drive, rest) = text.split_at(end_of_name);
    let mut to = CdOptions::default();
    match rest.strip_prefix('=') {
        Some(options) => to = parse_cd(options)?,
        // `rest` starts with a comma, so its first part is empty.
        None => set_fields(&mut to, CD_FIELDS.iter().collect(), rest.split(',').skip(1))?,
    }
    Ok(CdChange { cd: drive.to_owned(), to })
}

/// Parses `STORAGE:SIZE`, or one of the two. A single word that starts with a letter is a storage.
fn parse_storage_and_size(text: &str) -> Result<DiskOptions, DeviceError> {
    let (storage, size) = match text.split_once(':') {
        Some((storage, size)) => (Some(storage), Some(size)),
        None if text.starts_with(|first: char| first.is_ascii_alphabetic()) => (Some(text), None),
        None => (None, Some(text)),
    };
    if storage.is_some_and(|id| id.is_empty() || id.contains(['/', '='])) {
        return Err(DeviceError::Disk);
    }

    let mut disk = DiskOptions { storage: storage.map(str::to_owned), ..DiskOptions::default() };
    if let Some(size) = size {
        disk.size = Some(ByteSize::parse_disk(size).map_err(DeviceError::Size)?);
    }
    Ok(disk)
}

/// Parses `DISK=SIZE` or `DISK=+SIZE`.
pub(super) fn parse_growth(text: &str) -> Result<DiskGrowth, DeviceError> {
    let (disk, size) = text.split_once('=').ok_or(DeviceError::Growth)?;
    if disk.is_empty() {
        return Err(DeviceError::Growth);
    }
    if size.starts_with('-') {
        return Err(DeviceError::Shrink);
    }
    let relative = size.starts_with('+');
    let amount = size.strip_prefix('+').unwrap_or(size);
    let size = ByteSize::parse_disk(amount).map_err(DeviceError::Size)?;
    Ok(DiskGrowth { disk: disk.to_owned(), size, relative })
}

/// Parses `DISK=STORAGE`.
pub(super) fn parse_move(text: &str) -> Result<DiskMove, DeviceError> {
    match text.split_once('=') {
        Some((disk, storage)) if !disk.is_empty() && !storage.is_empty() => {
            Ok(DiskMove { disk: disk.to_owned(), storage: storage.to_owned() })
        }
        _ => Err(DeviceError::Move),
    }
}

/// Parses `NETWORK[,tag=N][,mac=M]`.
pub(super) fn parse_net(text: &str) -> Result<NicOptions, DeviceError> {
    let mut parts = text.split(',').map(str::trim);
    let network = parts.next().ok_or(DeviceError::Net)?;
    if network.is_empty() || network.contains('=') {
        return Err(DeviceError::Net);
    }

    let mut net = NicOptions { network: network.to_owned(), ..NicOptions::default() };
    set_fields(&mut net, NIC_FIELDS.iter().collect(), parts)?;
    Ok(net)
}

/// Parses pairs of the form `KEY=VALUE` into `options`. Each of the `fields` has the name of a key,
/// and a function `set` that parses its value.
fn set_fields<'t, Options, Details>(
    options: &mut Options,
    fields: Vec<&DeviceField<Options, Details>>,
    pairs: impl Iterator<Item = &'t str>,
) -> Result<(), DeviceError> {
    let keys: Vec<&str> = fields.iter().map(|field| field.key).collect();
    let mut seen_keys = BTreeSet::new();
    for pair in pairs {
        if let Some((key, value)) = pair.split_once('=')
            && let Some(field) = fields.iter().find(|field| field.key == key)
            && seen_keys.insert(key)
        {
            (field.set)(options, value).map_err(|error| value_error(field, value, error))?;
        } else {
            return Err(DeviceError::Key(pair.to_owned(), keys.join(", ")));
        }
    }
    Ok(())
}

/// Returns the error for an invalid value, with the field's choices if it has a fixed list of them.
fn value_error<O, D>(field: &DeviceField<O, D>, value: &str, error: ValueError) -> DeviceError {
    let Some(choices) = field.control.choices() else { return DeviceError::Value(error) };
    let values: Vec<&str> = choices.iter().map(|choice| choice.value).collect();
    DeviceError::Choice(field.key, value.to_owned(), values.join(", "))
}

pub(super) fn parse_net_or_none(text: &str) -> Result<OrNone<NicOptions>, DeviceError> {
    if text == "none" {
        return Ok(OrNone::None);
    }
    parse_net(text).map(OrNone::Value)
}

/// Parses `CARD=NETWORK[,tag=N][,mac=M]`.
pub(super) fn parse_net_change(text: &str) -> Result<NicChange, DeviceError> {
    let (card, options) = text.split_once('=').ok_or(DeviceError::NetChange)?;
    if card.is_empty() || card.contains(',') {
        return Err(DeviceError::NetChange);
    }
    Ok(NicChange { net: card.to_owned(), to: parse_net(options)? })
}

pub(super) fn parse_iso_or_none(text: &str) -> Result<OrNone<ImageRef>, DeviceError> {
    if text == "none" {
        return Ok(OrNone::None);
    }
    text.parse().map(OrNone::Value).map_err(DeviceError::Image)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn disk_is_a_storage_a_size_or_both() {
        let storage = Some("nas1".to_owned());
        let size = Some(ByteSize::gib(20));
        let parse = |text: &str| parse_disk(text).map(|disk| (disk.storage, disk.size));
        assert_eq!(parse("20G"), Ok((None, size)));
        assert_eq!(parse("nas1"), Ok((storage.clone(), None)));
        assert_eq!(parse("20"), Ok((None, size)));
        assert_eq!(parse("nas1:20"), Ok((storage.clone(), size)));
        assert_eq!(parse("nas1:20G"), Ok((storage, size)));
        assert!(matches!(parse("nas1,size=20G"), Err(DeviceError::Key(..))));
        for text in ["", "nas1:", ":20G", "nas1/a.qcow2", "size=20G", "+5G"] {
            assert!(parse_disk(text).is_err(), "{text}");
        }
    }

    #[test]
    fn change_of_a_disk_or_a_cd_drive_names_the_device_first() {
        let change = parse_disk_change("disk1,bus=scsi,ssd=1,backup=off").unwrap();
        assert_eq!(change.disk, "disk1");
        assert_eq!(
            json!(change.to),
            json!({"storage": null, "size": null, "bus": "scsi", "ssd": true, "backup": false})
        );
        for text in ["disk0", "disk0=bus=scsi", "bus=scsi,ssd=1", "disk0,", "disk0,size=1G"] {
            assert!(parse_disk_change(text).is_err(), "{text}");
        }
        let error = parse_disk_change("disk0,bus=nvme").unwrap_err();
        assert_eq!(error.to_string(), "bus=nvme is not one of these: virtio, scsi, sata, ide");

        assert!(parse_cd_change("cdrom1=none").unwrap().to.eject);
        let moved = parse_cd_change("cdrom,port=3").unwrap().to;
        assert_eq!(moved, CdOptions { port: Some(3), ..CdOptions::default() });
        assert!(parse_cd_change("cdrom1").is_err());
    }

    #[test]
    fn growth_is_relative_only_with_a_plus() {
        assert!(parse_growth("disk0=+1G").unwrap().relative);
        assert_eq!(parse_growth("disk0=+1"), parse_growth("disk0=+1G"));
        assert!(!parse_growth("disk0=1G").unwrap().relative);
        assert_eq!(parse_growth("disk0=-1G"), Err(DeviceError::Shrink));
        for text in ["disk0", "+1G", "=1G", "disk0=", "disk0=++1G"] {
            assert!(parse_growth(text).is_err(), "{text}");
        }
    }

    #[test]
    fn card_rejects_what_it_would_otherwise_ignore() {
        let NicChange { net, to } =
            parse_net_change("net1=lan,mac=02:00:00:00:00:01,tag=7").unwrap();
        assert_eq!((&*net, &*to.network, to.tag), ("net1", "lan", Some(7)));
        assert_eq!(to.mac.as_deref(), Some("02:00:00:00:00:01"));
        for text in
            ["", "tag=1", "a,b", "a,tag=0", "a,tag=4095", "a,tag=1,tag=2", "virtio,bridge=a"]
        {
            assert!(parse_net(text).is_err(), "{text}");
        }
        assert_eq!(parse_net_change("lan,tag=7"), Err(DeviceError::NetChange));
        assert_eq!(parse_net_or_none("none"), Ok(OrNone::None));
    }
}
