//! Looks up this host's local users in passwd(5).

use std::fs;

/// Path of the user database.
const PASSWD: &str = "/etc/passwd";

/// A user of this host.
#[derive(Debug, PartialEq, Eq)]
pub struct HostUser {
    /// The user name.
    pub name: String,
    /// The id of the primary group.
    pub group: u32,
}

impl HostUser {
    /// Looks up the user with this uid. Returns `None` if there is none or the file cannot be read.
    pub fn of(uid: u32) -> Option<Self> {
        Self::find_in_passwd(&fs::read_to_string(PASSWD).ok()?, uid)
    }

    fn find_in_passwd(passwd: &str, uid: u32) -> Option<Self> {
        passwd.lines().find_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            if fields.nth(1)?.parse() != Ok(uid) {
                return None;
            }
            Some(Self { name: name.to_owned(), group: fields.next()?.parse().ok()? })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_found_by_uid() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nbroken\nalice:x:1000:990::/:/bin/sh\n";
        let alice = HostUser { name: "alice".into(), group: 990 };
        assert_eq!(HostUser::find_in_passwd(passwd, 1000), Some(alice));
        assert_eq!(
            (HostUser::find_in_passwd(passwd, 990), HostUser::find_in_passwd(passwd, 1)),
            (None, None)
        );
    }
}
