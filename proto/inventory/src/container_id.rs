//! The UUIDs of the containers that peerage creates.
//!
//! Such a container is identified by a UUID, as a VM of libvirt is. Its UUID has version 8
//! (RFC 9562, section 5.8) and 32 fixed bits. So the UUID alone names the engine, and with it the
//! path of the guest's permissions, also in a backup and after the guest is gone.

use super::engine::Engine;
use super::guest::Guest;

/// The third and the fourth group of digits, which include the version and the variant.
const MARK: u128 = 0x8c7a_9e3d << 48;
const MARK_MASK: u128 = 0xffff_ffff << 48;
const MARK_TEXT: &str = "-8c7a-9e3d-";
const UUID_CHARS: usize = 36;

/// Returns the bits of a new container's UUID.
pub fn container_uuid_bits(random: u128) -> u128 {
    (random & !MARK_MASK) | MARK
}

/// Returns whether `text` is the UUID of a container that peerage has created.
pub fn is_container_uuid(text: &str) -> bool {
    is_uuid(text) && text.get(13..24) == Some(MARK_TEXT)
}

/// Returns whether `text` has the length and the characters of a UUID, as libvirt writes it.
pub fn is_uuid(text: &str) -> bool {
    text.len() == UUID_CHARS
        && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

impl Engine {
    /// Returns the engine that runs the VM or the container with this UUID.
    pub fn of_uuid(uuid: &str) -> Self {
        if is_container_uuid(uuid) { Self::Incus } else { Self::Libvirt }
    }

    /// Returns whether peerage can manage this engine's guest with this key: any VM of libvirt, or
    /// a container that peerage has created.
    pub fn is_manageable(self, key: &str) -> bool {
        self == Self::Libvirt || (self == Self::Incus && is_container_uuid(key))
    }
}

impl Guest {
    /// Returns whether it is a VM of libvirt, or a container that peerage has created.
    pub fn is_manageable(&self) -> bool {
        self.engine.is_manageable(&self.id)
    }
}

/// The wire format of a list of guests. In it, a container that peerage has created has its UUID in
/// the field `name`, and its name in the field `id`.
pub(super) mod keyed_by_name {
    use std::borrow::Cow;
    use std::mem::swap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Engine, Guest, is_container_uuid};

    pub(crate) fn serialize<S: Serializer>(
        guests: &[Guest],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(guests.iter().map(to_wire))
    }

    fn to_wire(guest: &Guest) -> Cow<'_, Guest> {
        if guest.engine != Engine::Incus || !is_container_uuid(&guest.id) {
            return Cow::Borrowed(guest);
        }
        Cow::Owned(Guest { id: guest.name.clone(), name: guest.id.clone(), ..guest.clone() })
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Guest>, D::Error> {
        let mut guests = Vec::<Guest>::deserialize(deserializer)?;
        for guest in &mut guests {
            if guest.engine == Engine::Incus && is_container_uuid(&guest.name) {
                swap(&mut guest.id, &mut guest.name);
            }
        }
        Ok(guests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Delta, Inventory, Kind, State};

    #[test]
    fn name_on_the_wire_is_the_key_of_a_created_container() {
        let uuid = "0f0e0d0c-0b0a-8c7a-9e3d-010203040506";
        let container =
            |id| Guest::new(Engine::Incus, id, "dns", Kind::Container, State::Running, "");
        let guests = vec![container(uuid), container("dns")];
        let inventory = Inventory { guests, ..Inventory::default() }.bounded();

        let whole = serde_json::to_value(&inventory).unwrap();
        let delta = serde_json::to_value(inventory.delta_since(&Inventory::default())).unwrap();
        for sent in [&whole["guests"], &delta["changed"]] {
            assert_eq!([&sent[0]["name"], &sent[1]["name"]], [uuid, "dns"]);
        }
        assert_eq!(serde_json::from_value::<Inventory>(whole).unwrap(), inventory);
        let delta: Delta = serde_json::from_value(delta).unwrap();
        assert_eq!(Inventory::default().with_delta(delta), inventory);
    }

    #[test]
    fn only_a_created_container_is_keyed_by_its_uuid() {
        let uuid = "0f0e0d0c-0b0a-8c7a-9e3d-010203040506";
        let container =
            |engine, id| Guest::new(engine, id, "dns", Kind::Container, State::Running, "");
        assert_eq!(container(Engine::Incus, uuid).key(), uuid);
        assert_eq!(container(Engine::Docker, uuid).key(), "dns");
        assert_eq!(container(Engine::Incus, "0f0e0d0c-0b0a-4c7a-9e3d-010203040506").key(), "dns");
        assert!(!is_container_uuid("0f0e0d0c-0b0a-8c7a-9e3d-0102030405@p"));
    }
}
