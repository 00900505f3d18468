//! The tar format, and the IDs in it.

use std::io::{self, Read as _, Write as _};

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use crate::container::IdMap;
use crate::container::tar::{
    ACL_ACCESS, CAPABILITY, Entry, EntryKind, Extent, TarReader, TarWriter,
};

fn entry(kind: EntryKind) -> Entry {
    Entry {
        path: b"./a".to_vec(),
        kind,
        mode: 0o644,
        uid: 0,
        gid: 0,
        modified_s: 1,
        modified_ns: 0,
        attributes: vec![],
    }
}

fn data_of(entry: &Entry) -> Vec<u8> {
    let EntryKind::File { extents, .. } = &entry.kind else { return Vec::new() };
    vec![7; extents.iter().map(|extent| extent.length as usize).sum()]
}

fn write(entries: &[Entry]) -> Vec<u8> {
    let mut archive = TarWriter::new(Vec::new());
    for entry in entries {
        archive.begin(entry).unwrap();
        archive.write_all(&data_of(entry)).unwrap();
    }
    archive.finish().unwrap()
}

fn read(bytes: &[u8]) -> io::Result<Vec<(Entry, Vec<u8>)>> {
    let mut archive = TarReader::new(bytes, |_, _| None);
    let mut entries = Vec::new();
    while let Some(entry) = archive.next_entry()? {
        let mut data = Vec::new();
        archive.read_to_end(&mut data)?;
        entries.push((entry, data));
    }
    Ok(entries)
}

fn any_entry() -> impl Strategy<Value = Entry> {
    // Names can have any byte, also a newline.
    let name = || vec((1..=255_u8).prop_filter("a slash", |byte| *byte != b'/'), 1..150);
    let whole = |size| EntryKind::File { size, extents: vec![Extent { offset: 0, length: size }] };
    let sparse = |offset: u64| EntryKind::File {
        size: offset * 1024 + 4096,
        extents: vec![Extent { offset: offset * 512, length: 1024 }],
    };
    let kind = prop_oneof![
        (1..2000_u64).prop_map(whole),
        (1..1_u64 << 40).prop_map(sparse),
        name().prop_map(EntryKind::Symlink),
        name().prop_map(EntryKind::HardLink),
        Just(EntryKind::Fifo),
        Just(EntryKind::Whiteout),
    ];
    let attributes = btree_map(name(), vec(any::<u8>(), 0..40), 0..3);
    let time = (0..1_i64 << 40, 0..1_000_000_000_u32);
    (name(), kind, 0..0o10000_u32, 0..u32::MAX, time, attributes).prop_map(
        |(path, kind, mode, uid, (modified_s, modified_ns), attributes)| {
            let attributes = attributes.into_iter().collect();
            Entry { path, kind, mode, uid, gid: uid / 2, modified_s, modified_ns, attributes }
        },
    )
}

proptest! {
    #[test]
    fn entries_are_read_as_they_were_written(entries in vec(any_entry(), 1..4)) {
        let expected = Vec::from_iter(entries.iter().map(|entry| (entry.clone(), data_of(entry))));
        prop_assert_eq!(read(&write(&entries)).unwrap(), expected);
    }

    #[test]
    fn truncated_archive_is_an_error(entry in any_entry(), share in 0.0..1.0_f64) {
        let bytes = write(&[entry]);
        // The first of the two empty blocks at the end suffices.
        let length = ((bytes.len() - 512) as f64 * share) as usize;
        prop_assert!(read(&bytes[..length]).is_err());
    }

    #[test]
    fn damaged_archive_yields_no_more_data_than_it_has(
        entry in any_entry(),
        damage in vec((512..2048_usize, any::<u8>()), 1..8),
    ) {
        let mut bytes = write(&[entry]);
        for (position, byte) in damage {
            let position = position % bytes.len();
            bytes[position] = byte;
        }
        for (_, data) in read(&bytes).unwrap_or_default() {
            prop_assert!(data.len() < bytes.len());
        }
    }
}

/// LXD 12438 and 4862: a shift damaged the second named entry of an ACL, and lost capabilities.
#[test]
fn shifted_file_gets_the_ids_of_its_container() {
    let map = r#"[{"Isuid":true,"Isgid":false,"Hostid":100000,"Nsid":0,"Maprange":65536},
                  {"Isuid":false,"Isgid":true,"Hostid":200000,"Nsid":0,"Maprange":65536}]"#;
    let acl = |user: u32, group: u32| {
        let entries = [(2_u32, user), (2, user + 1), (8, group), (8, group + 1), (0x20, u32::MAX)];
        let words = entries.into_iter().flat_map(|(tag, id)| [tag, id]);
        Vec::from_iter([2].into_iter().chain(words).flat_map(u32::to_le_bytes))
    };
    let capability =
        |words: &[u32]| Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
    let attributes =
        |acl, capability| vec![(ACL_ACCESS.to_vec(), acl), (CAPABILITY.to_vec(), capability)];
    let mut file = Entry {
        uid: 101_000,
        gid: 200_004,
        attributes: attributes(
            acl(100_033, 200_004),
            capability(&[0x0300_0001, 1, 0, 0, 0, 100_000]),
        ),
        ..entry(EntryKind::Fifo)
    };

    let map: IdMap = serde_json::from_str(map).unwrap();
    let mut half_shifted = acl(100_033, 4);
    assert!(IdMap::has_several_ids(&half_shifted));
    map.complete_acl_shift(&mut half_shifted);
    assert_eq!(half_shifted, acl(100_033, 200_004));

    map.unshift(&mut file);
    assert_eq!((file.uid, file.gid), (1000, 4));
    assert_eq!(file.attributes, attributes(acl(33, 4), capability(&[0x0200_0001, 1, 0, 0, 0])));
}
