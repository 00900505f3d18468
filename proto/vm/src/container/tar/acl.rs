//! Converts an ACL from the text of `tar --acls` to the extended attribute of Linux.

/// What a name in an ACL stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccountKind {
    /// A user.
    User,
    /// A group.
    Group,
}

// The version of the attribute, and the tags of its entries (`posix_acl.h` of Linux).
const VERSION: u32 = 2;
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

/// Parses entries such as `group:adm:r-x`, which newlines or commas separate. `look_up` returns the
/// ID of a name, and an entry whose name it does not know is left out. Returns `None` if the text is
/// no ACL.
pub(super) fn parse(
    text: &str,
    look_up: &mut dyn FnMut(AccountKind, &str) -> Option<u32>,
) -> Option<Vec<u8>> {
    let mut entries: Vec<(u16, u32, u16)> = Vec::new();
    for line in text.split(['\n', ',']) {
        let line = line.split('#').next()?.trim();
        if line.is_empty() {
            continue;
        }
        let mut fields = line.split(':');
        let class = fields.next()?;
        let name = fields.next()?;
        let permissions = parse_permissions(fields.next()?);
        // star and bsdtar add the ID.
        let given_id = fields.next().unwrap_or(name).parse::<u32>().ok();
        let (tag, id) = match (class, name) {
            ("user" | "u", "") => (USER_OBJ, Some(NO_ID)),
            ("user" | "u", _) => (USER, given_id.or_else(|| look_up(AccountKind::User, name))),
            ("group" | "g", "") => (GROUP_OBJ, Some(NO_ID)),
            ("group" | "g", _) => (GROUP, given_id.or_else(|| look_up(AccountKind::Group, name))),
            ("mask" | "m", _) => (MASK, Some(NO_ID)),
            ("other" | "o", _) => (OTHER, Some(NO_ID)),
            _ => return None,
        };
        if let Some(id) = id {
            entries.push((tag, id, permissions));
        }
    }

    // The kernel requires the order of the tags.
    entries.sort_unstable();
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, id, permissions) in entries {
        value.extend(tag.to_le_bytes());
        value.extend(permissions.to_le_bytes());
        value.extend(id.to_le_bytes());
    }
    Some(value)
}

fn parse_permissions(text: &str) -> u16 {
    let bits = [('r', 4), ('w', 2), ('x', 1)];
    bits.into_iter().filter(|(letter, _)| text.contains(*letter)).map(|(_, bit)| bit).sum()
}
