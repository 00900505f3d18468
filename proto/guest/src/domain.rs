//! Finds the console devices in the XML of a libvirt domain (libvirt's `formatdomain.rst`).

use roxmltree::{Document, Node};

use super::console::UnsupportedError;

/// Why the XML of a domain cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the XML of the domain cannot be parsed: {0}")]
pub struct DomainXmlError(#[from] roxmltree::Error);

/// The devices through which a domain's consoles are opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleDevices {
    /// The alias of the first console or serial port on a pty. Only a running domain has aliases.
    pub serial: Result<Option<String>, UnsupportedError>,
    /// The index of the first VNC server among the graphics devices.
    pub vnc: Result<u32, UnsupportedError>,
    /// Whether the domain is a container of libvirt's LXC driver.
    pub is_container: bool,
}

impl ConsoleDevices {
    /// Parses a domain's XML.
    pub fn parse(xml: &str) -> Result<Self, DomainXmlError> {
        let document = Document::parse(xml)?;
        let domain = document.root_element();

        let pty = devices(domain, "console")
            .chain(devices(domain, "serial"))
            .find(|device| device.attribute("type") == Some("pty"));
        let has_serial_port = devices(domain, "serial").next().is_some();
        let serial = match pty {
            Some(device) => Ok(alias_of(device)),
            None if has_serial_port => Err(UnsupportedError::OtherSerialType),
            None => Err(UnsupportedError::NoPty),
        };

        let vnc_index =
            devices(domain, "graphics").position(|device| device.attribute("type") == Some("vnc"));
        let vnc = vnc_index.map(|index| index as u32).ok_or(UnsupportedError::NoVnc);

        let is_container = domain.attribute("type") == Some("lxc");
        Ok(Self { serial, vnc, is_container })
    }
}

/// Returns the devices of a domain that have the tag `name`.
fn devices<'a, 'x>(domain: Node<'a, 'x>, name: &'static str) -> impl Iterator<Item = Node<'a, 'x>> {
    children(domain, "devices").flat_map(move |section| children(section, name))
}

fn alias_of(device: Node<'_, '_>) -> Option<String> {
    let alias = children(device, "alias").next()?;
    alias.attribute("name").map(str::to_owned)
}

/// Returns the direct children of `parent` that have the tag `name`.
fn children<'a, 'x>(
    parent: Node<'a, 'x>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'x>> {
    parent.children().filter(move |child| child.has_tag_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_devices_are_found_behind_others() {
        let xml = "<domain><devices><serial type='file'/><console type='file'/>
            <serial type='pty'><alias name='serial1'/></serial>
            <graphics type='spice'/><graphics type=\"vnc\"/></devices></domain>";
        let devices = ConsoleDevices::parse(xml).unwrap();
        assert_eq!((devices.serial, devices.vnc), (Ok(Some("serial1".into())), Ok(1)));
    }

    #[test]
    fn metadata_is_not_mistaken_for_devices() {
        let xml = "<domain><metadata><devices><graphics type='vnc'/></devices></metadata>
            <devices><!-- <serial type='pty'/> --></devices></domain>";
        let devices = ConsoleDevices::parse(xml).unwrap();
        assert_eq!(devices.serial, Err(UnsupportedError::NoPty));
        assert_eq!(devices.vnc, Err(UnsupportedError::NoVnc));
    }
}
