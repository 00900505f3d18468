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
    ///
    /// # Errors
    /// It is not well-formed.
    pub fn parse(xml: &str) -> Result<Self, DomainXmlError> {
        let document = Document::parse(xml)?;
        let domain = document.root_element();
        let devices = |name| children(domain, "devices").flat_map(move |it| children(it, name));
        let serial = devices("console")
            .chain(devices("serial"))
            .find(|it| it.attribute("type") == Some("pty"));
        let alias = |device| Some(children(device, "alias").next()?.attribute("name")?.to_owned());
        let vnc = devices("graphics").position(|it| it.attribute("type") == Some("vnc"));
        Ok(Self {
            serial: serial.map(alias).ok_or(match devices("serial").next() {
                Some(_) => UnsupportedError::OtherSerialType,
                None => UnsupportedError::NoPty,
            }),
            vnc: vnc.map(|index| index as u32).ok_or(UnsupportedError::NoVnc),
            is_container: domain.attribute("type") == Some("lxc"),
        })
    }
}

fn children<'a, 'x>(
    parent: Node<'a, 'x>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'x>> {
    parent.children().filter(move |it| it.has_tag_name(name))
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
