//! Writes a tar stream that `tar --xattrs --xattrs-include='*' -xp` unpacks whole.

use std::io::{self, Read, Write};

use tar::{EntryType, Header};

use super::{ATTRIBUTE_PREFIX, BLOCK_BYTES, Entry, EntryKind, Extent, padding};

/// The length of the fields for a path and a link's target.
const NAME_BYTES: usize = 100;
/// The largest size and the largest ID that fit into their fields as octal numbers.
const SIZE_MAX: u64 = (1 << 33) - 1;
const ID_MAX: u32 = (1 << 21) - 1;

/// Writes entries. After that of a file, the caller writes the data of its extents.
pub struct TarWriter<W> {
    output: W,
    /// The padding that ends the data of the last entry.
    padding_bytes: u64,
}

impl<W: Write> TarWriter<W> {
    /// Starts an archive.
    pub fn new(output: W) -> Self {
        Self { output, padding_bytes: 0 }
    }

    /// Writes the headers of an entry.
    ///
    /// # Errors
    /// The output fails.
    pub fn begin(&mut self, entry: &Entry) -> io::Result<()> {
        let mut header = Header::new_ustar();
        let mut records = metadata_records(entry);
        let mut path = entry.path.clone();
        let mut map = Vec::new();
        let mut data_bytes = 0;
        header.set_entry_type(entry_type(&entry.kind));
        match &entry.kind {
            EntryKind::File { size, extents } => {
                data_bytes = extents.iter().map(|extent| extent.length).sum();
                let is_sparse = data_bytes != *size;
                if is_sparse {
                    map = sparse_map(*size, extents);
                    add_record(&mut records, b"GNU.sparse.major", b"1");
                    add_record(&mut records, b"GNU.sparse.minor", b"0");
                    add_record(&mut records, b"GNU.sparse.name", &path);
                    add_record(&mut records, b"GNU.sparse.realsize", size.to_string().as_bytes());
                    // A reader that lacks the format must not take the map for the file's data.
                    path = b"./GNUSparseFile.0/data".to_vec();
                }
            }
            EntryKind::Symlink(target) | EntryKind::HardLink(target) => {
                set_name(&mut header.as_old_mut().linkname, target, b"linkpath", &mut records);
            }
            EntryKind::Directory | EntryKind::Fifo | EntryKind::Whiteout | EntryKind::Device => {}
        }
        set_name(&mut header.as_old_mut().name, &path, b"path", &mut records);
        let stored_bytes = map.len() as u64 + data_bytes;
        if stored_bytes > SIZE_MAX {
            add_record(&mut records, b"size", stored_bytes.to_string().as_bytes());
        }

        // A value that exceeds its field is clamped here, and is complete in the records.
        header.set_mode(entry.mode);
        header.set_uid(entry.uid.min(ID_MAX).into());
        header.set_gid(entry.gid.min(ID_MAX).into());
        header.set_mtime(entry.modified_s.clamp(0, SIZE_MAX as i64) as u64);
        header.set_device_major(0)?;
        header.set_device_minor(0)?;

        if !records.is_empty() {
            let mut extension = Header::new_ustar();
            extension.set_entry_type(EntryType::XHeader);
            extension.set_path("PaxHeaders")?;
            extension.set_mode(0o644);
            self.write_header(extension, records.len() as u64)?;
            self.output.write_all(&records)?;
        }
        self.write_header(header, stored_bytes)?;
        self.output.write_all(&map)
    }

    /// Ends the archive, and returns the output.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_zeros(self.padding_bytes + 2 * BLOCK_BYTES as u64)?;
        Ok(self.output)
    }

    fn write_header(&mut self, mut header: Header, data_bytes: u64) -> io::Result<()> {
        self.write_zeros(self.padding_bytes)?;
        self.padding_bytes = padding(data_bytes);
        header.set_size(data_bytes);
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    fn write_zeros(&mut self, length: u64) -> io::Result<()> {
        io::copy(&mut io::repeat(0).take(length), &mut self.output).map(drop)
    }
}

impl<W: Write> Write for TarWriter<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.output.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn entry_type(kind: &EntryKind) -> EntryType {
    match kind {
        EntryKind::File { .. } => EntryType::Regular,
        EntryKind::Directory => EntryType::Directory,
        EntryKind::Symlink(_) => EntryType::Symlink,
        EntryKind::HardLink(_) => EntryType::Link,
        EntryKind::Fifo => EntryType::Fifo,
        EntryKind::Whiteout | EntryKind::Device => EntryType::Char,
    }
}

/// Returns the pax records for what does not fit into a header.
fn metadata_records(entry: &Entry) -> Vec<u8> {
    let mut records = Vec::new();
    for (key, id) in [(b"uid", entry.uid), (b"gid", entry.gid)] {
        if id > ID_MAX {
            add_record(&mut records, key, id.to_string().as_bytes());
        }
    }
    if entry.modified_ns != 0 || !(0..=SIZE_MAX as i64).contains(&entry.modified_s) {
        let time = format!("{}.{:09}", entry.modified_s, entry.modified_ns);
        add_record(&mut records, b"mtime", time.as_bytes());
    }
    for (name, value) in &entry.attributes {
        let mut key = ATTRIBUTE_PREFIX.to_vec();
        for byte in name {
            match byte {
                b'=' => key.extend(b"%3D"),
                b'%' => key.extend(b"%25"),
                _ => key.push(*byte),
            }
        }
        add_record(&mut records, &key, value);
    }
    records
}

fn set_name(field: &mut [u8; NAME_BYTES], name: &[u8], key: &[u8], records: &mut Vec<u8>) {
    let length = name.len().min(NAME_BYTES);
    field[..length].copy_from_slice(&name[..length]);
    if name.len() > NAME_BYTES {
        add_record(records, key, name);
    }
}

/// Adds `LENGTH KEY=VALUE\n`, whose length includes its own digits.
fn add_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let rest = key.len() + value.len() + " =\n".len();
    let mut length = rest;
    while length != rest + length.to_string().len() {
        length += 1;
    }
    records.extend(format!("{length} ").as_bytes());
    records.extend([key, b"=", value, b"\n"].concat());
}

/// Returns the map of version 1.0. An empty last extent gives a file its final hole.
fn sparse_map(size: u64, extents: &[Extent]) -> Vec<u8> {
    let mut map = format!("{}\n", extents.len() + 1);
    for extent in extents.iter().chain(&[Extent { offset: size, length: 0 }]) {
        map += &format!("{}\n{}\n", extent.offset, extent.length);
    }
    let mut map = map.into_bytes();
    map.resize(map.len().next_multiple_of(BLOCK_BYTES), 0);
    map
}
