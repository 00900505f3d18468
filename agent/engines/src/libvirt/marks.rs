//! Reads what peerage's worker notes in the metadata of a domain.

use peerage_inventory::{GuestSize, PveDetails};

/// The marks of one domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Marks {
    pub(super) is_template: bool,
    /// The name of its VM, if that was renamed while it ran. libvirt then keeps the old name.
    pub(super) vm_name: Option<String>,
    /// Its start order, which has the syntax and the meaning that it has in Proxmox VE.
    pub(super) startup: Option<PveDetails>,
    pub(super) size: Option<GuestSize>,
}

impl Marks {
    /// Searches the text, which is safe because `<` is escaped in all that users can write.
    pub(super) fn parse(xml: &str) -> Self {
        Self {
            is_template: xml.contains("<peerage:template "),
            vm_name: text_after(xml, "<peerage:name ").map(str::to_owned),
            startup: text_after(xml, "<peerage:startup ").map(|text| PveDetails::new(None, text)),
            size: parse_size(xml),
        }
    }
}

/// libvirt always writes the memory in KiB.
fn parse_size(xml: &str) -> Option<GuestSize> {
    let kibibytes: u64 = text_after(xml, "<memory ")?.parse().ok()?;
    Some(GuestSize(text_after(xml, "<vcpu ")?.parse().ok()?, kibibytes.saturating_mul(1024)))
}

/// Returns the text of the first element that begins with `start`.
fn text_after<'x>(xml: &'x str, start: &str) -> Option<&'x str> {
    let (_, element) = xml.split_once(start)?;
    let (_, content) = element.split_once('>')?;
    let (text, _) = content.split_once('<')?;
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_read_from_the_metadata_and_not_from_the_notes() {
        let notes = "<description>&lt;peerage:name x&gt;db&lt;</description>";
        assert_eq!(Marks::parse(notes), Marks::default());

        let name = r#"<peerage:name xmlns:peerage="urn:peerage:name">shop</peerage:name>"#;
        assert_eq!(Marks::parse(&format!("{notes}{name}")).vm_name.as_deref(), Some("shop"));
    }
}
