//! The built-in catalog of cloud images, which a node downloads by a short name such as `debian-13`.
//!
//! Each entry names the vendor's newest build for x86-64 and its checksum file, so the catalog has no
//! checksums of its own. Alpine has no fixed address for its newest build, so its entry names a release.
//!
//! The images of containers are those of the Linux Containers project, whose index names the newest
//! build of each (`bin/jenkins-import-images` in lxc-ci).

pub(crate) mod checksum;

use peerage_inventory::Kind;

use super::architecture::Architecture;

/// A cloud image that a vendor publishes.
#[derive(Debug, PartialEq, Eq)]
pub struct CatalogEntry {
    /// The name that users type.
    pub name: &'static str,
    /// The name of the operating system.
    pub title: &'static str,
    /// The user that cloud-init creates by default.
    pub user: &'static str,
    /// Whether it needs a CPU of the level x86-64-v3, which the default model lacks.
    pub needs_x86_64_v3: bool,
    /// The host and the path of the directory with both files.
    directory: &'static str,
    /// Both file names are empty for a container, whose files are found in the index.
    file: &'static str,
    checksum_file: &'static str,
}

/// All entries, with the newest release of each system first.
pub const CATALOG: &[CatalogEntry] = &[
    // The kernel of Debian's smaller `genericcloud` images lacks the drivers for a CD drive.
    CatalogEntry {
        name: "debian-13",
        title: "Debian 13",
        user: "debian",
        needs_x86_64_v3: false,
        directory: "cloud.debian.org/images/cloud/trixie/latest",
        file: "debian-13-generic-amd64.qcow2",
        checksum_file: "SHA512SUMS",
    },
    CatalogEntry {
        name: "debian-12",
        title: "Debian 12",
        user: "debian",
        needs_x86_64_v3: false,
        directory: "cloud.debian.org/images/cloud/bookworm/latest",
        file: "debian-12-generic-amd64.qcow2",
        checksum_file: "SHA512SUMS",
    },
    CatalogEntry {
        name: "ubuntu-26.04",
        title: "Ubuntu 26.04 LTS",
        user: "ubuntu",
        needs_x86_64_v3: false,
        directory: "cloud-images.ubuntu.com/releases/resolute/release",
        file: "ubuntu-26.04-server-cloudimg-amd64.img",
        checksum_file: "SHA256SUMS",
    },
    CatalogEntry {
        name: "ubuntu-24.04",
        title: "Ubuntu 24.04 LTS",
        user: "ubuntu",
        needs_x86_64_v3: false,
        directory: "cloud-images.ubuntu.com/releases/noble/release",
        file: "ubuntu-24.04-server-cloudimg-amd64.img",
        checksum_file: "SHA256SUMS",
    },
    // AlmaLinux's main build needs x86-64-v3. This one runs on the default CPU model.
    CatalogEntry {
        name: "almalinux-10",
        title: "AlmaLinux 10",
        user: "almalinux",
        needs_x86_64_v3: false,
        directory: "repo.almalinux.org/almalinux/10/cloud/x86_64_v2/images",
        file: "AlmaLinux-10-GenericCloud-latest.x86_64_v2.qcow2",
        checksum_file: "CHECKSUM",
    },
    CatalogEntry {
        name: "almalinux-9",
        title: "AlmaLinux 9",
        user: "almalinux",
        needs_x86_64_v3: false,
        directory: "repo.almalinux.org/almalinux/9/cloud/x86_64/images",
        file: "AlmaLinux-9-GenericCloud-latest.x86_64.qcow2",
        checksum_file: "CHECKSUM",
    },
    CatalogEntry {
        name: "rocky-10",
        title: "Rocky Linux 10",
        user: "rocky",
        needs_x86_64_v3: true,
        directory: "dl.rockylinux.org/pub/rocky/10/images/x86_64",
        file: "Rocky-10-GenericCloud-Base.latest.x86_64.qcow2",
        checksum_file: "CHECKSUM",
    },
    CatalogEntry {
        name: "rocky-9",
        title: "Rocky Linux 9",
        user: "rocky",
        needs_x86_64_v3: false,
        directory: "dl.rockylinux.org/pub/rocky/9/images/x86_64",
        file: "Rocky-9-GenericCloud-Base.latest.x86_64.qcow2",
        checksum_file: "CHECKSUM",
    },
    CatalogEntry {
        name: "alpine-3.24",
        title: "Alpine Linux 3.24",
        user: "alpine",
        needs_x86_64_v3: false,
        directory: "dl-cdn.alpinelinux.org/alpine/v3.24/releases/cloud",
        file: "generic_alpine-3.24.1-x86_64-bios-cloudinit-r0.qcow2",
        checksum_file: "generic_alpine-3.24.1-x86_64-bios-cloudinit-r0.qcow2.sha512",
    },
];

const CONTAINER_SERVER: &str = "images.linuxcontainers.org";
const CONTAINER_SUFFIX: &str = "-container";

macro_rules! container {
    ($name:literal, $title:literal, $release:literal) => {
        CatalogEntry {
            name: concat!($name, "-container"),
            title: $title,
            user: "root",
            needs_x86_64_v3: false,
            directory: concat!("images.linuxcontainers.org/images/", $release),
            file: "",
            checksum_file: "",
        }
    };
}

/// The entries for containers.
pub const CONTAINER_CATALOG: &[CatalogEntry] = &[
    container!("debian-13", "Debian 13", "debian/trixie"),
    container!("debian-12", "Debian 12", "debian/bookworm"),
    container!("ubuntu-26.04", "Ubuntu 26.04 LTS", "ubuntu/resolute"),
    container!("ubuntu-24.04", "Ubuntu 24.04 LTS", "ubuntu/noble"),
    container!("alpine-3.24", "Alpine Linux 3.24", "alpine/3.24"),
];

/// The addresses of one build of a container's image.
#[derive(Debug, PartialEq, Eq)]
pub struct ContainerBuild {
    /// That of the root file system.
    pub url: String,
    /// That of its checksum file.
    pub checksum_url: String,
}

/// Returns the address of the index of containers' images, at its vendor or on a mirror.
pub fn container_index_url(mirror: Option<&str>) -> String {
    locate(CONTAINER_SERVER, "meta/1.0/index-system", mirror)
}

impl CatalogEntry {
    /// Returns whether it is for containers. Such an image has no fixed address: see
    /// [`find_build`](Self::find_build).
    pub fn is_rootfs(&self) -> bool {
        self.name.ends_with(CONTAINER_SUFFIX)
    }

    /// Returns the entry that a guest of this kind uses when this one is named. The name of a VM's
    /// image also stands for the container's image of the same system.
    pub fn for_kind(&self, kind: Kind) -> Option<&'static Self> {
        let names = [self.name.to_owned(), format!("{}{CONTAINER_SUFFIX}", self.name)];
        entries_for(kind).iter().find(|entry| names.iter().any(|name| name == entry.name))
    }

    /// Finds the newest build of a container's image. Each line of the `index` ends with the path of
    /// one build, as in `debian;trixie;amd64;default;BUILD;/images/debian/trixie/amd64/default/BUILD/`.
    pub fn find_build(
        &self,
        index: &str,
        architecture: Architecture,
        mirror: Option<&str>,
    ) -> Option<ContainerBuild> {
        let variant = format!("{}/default", architecture.debian_name());
        let parent = format!("{}/{variant}/", self.directory.strip_prefix(CONTAINER_SERVER)?);
        let paths = index.lines().filter_map(|line| line.trim().rsplit(';').next());
        let build = paths.filter_map(|path| path.strip_prefix(&parent)?.strip_suffix('/')).max()?;
        if !build.chars().all(|c| c.is_ascii_digit() || "_:".contains(c)) {
            return None;
        }
        Some(ContainerBuild {
            url: self.url_of(&format!("{variant}/{build}/rootfs.tar.xz"), mirror),
            checksum_url: self.url_of(&format!("{variant}/{build}/SHA256SUMS"), mirror),
        })
    }

    /// Returns the name under which the image is stored, such as `debian-13.qcow2`.
    pub fn stored_name(&self) -> String {
        let extension = if self.is_rootfs() { "tar.xz" } else { "qcow2" };
        format!("{}.{extension}", self.name)
    }

    /// Returns the address of the image, at its vendor or on a mirror. For a container, that is the
    /// directory with its builds for all architectures.
    pub fn url(&self, mirror: Option<&str>) -> String {
        self.url_of(self.file, mirror)
    }

    /// Returns the address of its checksum file, at its vendor or on a mirror.
    pub fn checksum_url(&self, mirror: Option<&str>) -> String {
        self.url_of(self.checksum_file, mirror)
    }

    fn url_of(&self, file: &str, mirror: Option<&str>) -> String {
        locate(self.directory, file, mirror)
    }
}

/// A mirror has a directory for each vendor's host, as `wget --force-directories` creates them.
fn locate(directory: &str, file: &str, mirror: Option<&str>) -> String {
    match mirror {
        Some(mirror) => format!("{}/{directory}/{file}", mirror.trim_end_matches('/')),
        None => format!("https://{directory}/{file}"),
    }
}

/// Returns the entries for a kind of guest.
pub fn entries_for(kind: Kind) -> &'static [CatalogEntry] {
    match kind {
        Kind::Vm => CATALOG,
        Kind::Container => CONTAINER_CATALOG,
    }
}

/// Returns the entry with this name.
pub fn find(name: &str) -> Option<&'static CatalogEntry> {
    CATALOG.iter().chain(CONTAINER_CATALOG).find(|entry| entry.name == name)
}

/// Returns the entry that an image comes from, judging by its name. `image` is the name of an entry,
/// a file name, or STORAGE/NAME. The vendor's file name counts, and so does any that starts with the
/// entry's name, such as `debian-13-march.qcow2`.
pub fn find_origin(image: &str) -> Option<&'static CatalogEntry> {
    let file = lowercase_file_name(image);
    let is_for_containers = file.contains(CONTAINER_SUFFIX) || file.contains(".tar");
    if is_for_containers {
        return None;
    }
    CATALOG.iter().find(|entry| match file.strip_prefix(entry.name) {
        Some(rest) => !rest.starts_with(|c: char| c.is_ascii_alphanumeric()),
        None => file.eq_ignore_ascii_case(entry.file),
    })
}

/// Returns whether an image that [`find_origin`] recognizes needs a CPU of the level x86-64-v3.
pub fn needs_x86_64_v3(image: &str) -> bool {
    let Some(entry) = find_origin(image) else { return false };
    let file = lowercase_file_name(image);
    // The catalog has AlmaLinux's build for x86-64-v2, but the name of the main build matches too.
    let is_main_almalinux_build =
        entry.name == "almalinux-10" && file.contains("x86_64") && !file.contains("x86_64_v2");
    entry.needs_x86_64_v3 || is_main_almalinux_build
}

fn lowercase_file_name(image: &str) -> String {
    image.rsplit('/').next().unwrap_or_default().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_user_is_found_by_each_name_of_an_image() {
        let default_user = |image: &str| find_origin(image).map(|entry| entry.user);
        for entry in CATALOG {
            for name in [entry.name, entry.file, &format!("local/{}", entry.stored_name())] {
                assert_eq!(default_user(name), Some(entry.user), "{name}");
            }
        }
        assert_eq!(default_user("debian-13-genericcloud-amd64.qcow2"), Some("debian"));
        for name in ["debian-130.qcow2", "debian-13/web.qcow2", "web.qcow2", ""] {
            assert_eq!(default_user(name), None, "{name}");
        }
    }

    #[test]
    fn x86_64_v3_is_needed_by_rocky_10_and_the_main_build_of_almalinux_10() {
        for (image, expected) in [
            ("local/rocky-10.qcow2", true),
            ("local/AlmaLinux-10-GenericCloud-latest.x86_64.qcow2", true),
            ("local/AlmaLinux-10-GenericCloud-latest.x86_64_v2.qcow2", false),
            ("local/AlmaLinux-9-GenericCloud-latest.x86_64.qcow2", false),
            ("x86_64/almalinux-10.qcow2", false),
            ("local/web.x86_64.qcow2", false),
        ] {
            assert_eq!(needs_x86_64_v3(image), expected, "{image}");
        }
    }

    #[test]
    fn build_of_a_container_is_found_in_the_index() {
        let index = "debian;trixie;arm64;default;9;/images/debian/trixie/arm64/default/9/\n\
                     debian;trixie;amd64;cloud;9;/images/debian/trixie/amd64/cloud/9/\n\
                     debian;trixie;amd64;default;2_05:24;/images/debian/trixie/amd64/default/2_05:24/\r\n\
                     alpine;3.24;amd64;default;x;/images/alpine/3.24/amd64/default/../../x/\n";
        let debian = find("debian-13").unwrap().for_kind(Kind::Container).unwrap();
        let dir = "https://images.linuxcontainers.org/images/debian/trixie/amd64/default/2_05:24";
        let build = debian.find_build(index, Architecture::Amd64, None).unwrap();
        assert_eq!(build.url, format!("{dir}/rootfs.tar.xz"));
        let build = debian.find_build(index, Architecture::Arm64, None).unwrap();
        assert!(build.checksum_url.ends_with("/trixie/arm64/default/9/SHA256SUMS"), "{build:?}");
        for name in ["alpine-3.24-container", "debian-12-container"] {
            assert_eq!(find(name).unwrap().find_build(index, Architecture::Amd64, None), None);
        }
        assert_eq!(find_origin(&debian.stored_name()), None);
    }

    #[test]
    fn mirror_has_the_vendors_host_and_path() {
        let debian = find("debian-13").unwrap();
        let path = "cloud.debian.org/images/cloud/trixie/latest/SHA512SUMS";
        assert_eq!(debian.checksum_url(None), format!("https://{path}"));
        assert_eq!(debian.checksum_url(Some("http://m/a/")), format!("http://m/a/{path}"));
    }
}
