//! Rewords the agent's messages for a page: names for IDs, the labels of forms for flags, and
//! "container" on the pages of a container.
//!
//! The messages are written for the CLI too, and can come from nodes of other versions, so the page
//! adapts their finished text. What it does not recognize stays as it is.

use peerage_api::guests::Kind;
use peerage_api::guests::vms::fields::VM_FIELDS;

use super::i18n::{Language, MessageCatalog};
use super::view::View;

pub(super) type Label = fn(&MessageCatalog) -> &'static str;

/// The flags that a form has an input for, other than those in `VM_FIELDS`. Each has its label, and
/// the guest's page that takes the place of `guest set` with that flag, or nothing.
const FLAGS: &[(&str, Label, &str)] = &[
    ("add-device", |text| text.passthrough.add_device, "/hardware/add-device"),
    ("add-mount", |text| text.containers.add_directory, "/hardware/add-mount"),
    ("attach-disk", |text| text.vms.attach, "/hardware/attach-disk?device="),
    ("bwlimit", |text| text.migration.bwlimit, ""),
    ("copy", |text| text.vm_backups.force_copy, ""),
    ("device", |text| text.passthrough.device, ""),
    ("dns", |text| text.vms.dns, "/hardware/cloud-init"),
    ("drop", |text| text.vm_import.drop, ""),
    ("exclude", |text| text.vm_backups.exclude, ""),
    ("failover", |text| text.failover.title, "/hardware/failover"),
    ("firewall", |text| text.firewall.title, "/firewall"),
    ("gateway", |text| text.vms.gateway, "/hardware/cloud-init"),
    ("grow-disk", |text| text.vms.grow, "/hardware/grow-disk?device="),
    ("image", |text| text.guests.image, ""),
    ("in-place", |text| text.vm_backups.in_place, ""),
    ("iso", |text| text.vms.cdrom, "/hardware/cdrom"),
    ("lease-storage", |text| text.failover.lease_storage, "/hardware/failover"),
    ("linked", |text| text.vms.linked, ""),
    ("max-replica-age", |text| text.failover.max_replica_age, "/hardware/failover"),
    ("member", |text| text.vm_import.members, ""),
    ("move-disk", |text| text.vm_changes.move_disk, "/hardware/move-disk?device="),
    ("name", |text| text.vms.name, "/hardware/name"),
    ("net", |text| text.vms.network, ""),
    ("new-macs", |text| text.vm_import.new_macs, ""),
    ("new-uuid", |text| text.vm_import.new_uuid, ""),
    ("no-freeze", |text| text.vm_backups.no_freeze, ""),
    ("on", |text| text.updates.nodes, ""),
    ("onboot", |text| text.vms.onboot, "/hardware/onboot"),
    ("owner-is-off", |text| text.vm_backups.owner_is_off, ""),
    ("pool", |text| text.pools.pool, ""),
    ("protection", |text| text.vms.protection, "/hardware/protection"),
    ("raw-user-data", |text| text.vms.raw_user_data, ""),
    ("remove-disk", |text| text.lists.remove, "/hardware/remove-disk?device="),
    ("set-disk", |text| text.lists.edit, "/hardware/set-disk?device="),
    ("skip-missing", |text| text.vm_recovery.skip_missing, ""),
    ("storage", |text| text.vms.storage, ""),
    ("store-secrets", |text| text.vm_recovery.store_secrets, "/hardware/secrets"),
    ("template", |text| text.vms.template, "/hardware/template"),
    ("upgrade-hardware", |text| text.vms.upgrade, "/hardware/upgrade"),
];

/// A shorter run of hex digits and hyphens is not looked up as an ID.
const ID_CHARS_MIN: usize = 32;

impl View {
    /// Returns the label of the input for a flag, and the path of its form as in [`FLAGS`].
    pub(super) fn find_input(&self, flag: &str) -> Option<(&'static str, String)> {
        if let Some((_, label, path)) = FLAGS.iter().find(|(name, ..)| *name == flag) {
            return Some((label(self.messages()), (*path).to_owned()));
        }
        let field = VM_FIELDS.iter().find(|field| field.item.as_str().replace('_', "-") == flag)?;
        let path = match field.change {
            Some(_) => format!("/hardware/{}", field.row.as_str()),
            None => String::new(),
        };
        Some((self.language.pick(field.control.label), path))
    }

    /// Returns a word of a command as a form shows it, if it is clearly the value of an option.
    pub(super) fn describe_value<'w>(&self, word: &'w str) -> Option<&'w str> {
        match word {
            "true" => Some(self.messages().failover.on),
            "false" => Some(self.messages().failover.off),
            _ => word.contains('=').then_some(word),
        }
    }

    /// In `text`, which translates `english`, replaces each flag with the label of its input.
    pub(super) fn with_labels(&self, text: &str, english: &str) -> String {
        // What the catalogs do not cover is the output of another program, with flags of its own.
        if !english.contains("--") || Language::Chinese.translate(english).has_english {
            return text.to_owned();
        }
        let mut parts = Vec::from_iter(text.split('`').map(str::to_owned));
        for prose in parts.iter_mut().step_by(2) {
            *prose = self.replace_flags(prose);
        }
        parts.join("`")
    }

    fn replace_flags(&self, mut text: &str) -> String {
        let labels = &self.messages().guest_pages;
        let mut result = String::new();
        while let Some((before, after)) = text.split_once("--") {
            let (flag, rest) = split_while(after, |c| c.is_ascii_alphanumeric() || c == '-');
            let starts_word = !before.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '-');
            let Some((label, _)) = self.find_input(flag).filter(|_| starts_word) else {
                result.extend([before, "--", flag]);
                text = rest;
                continue;
            };
            // One adds a flag, but uses an input.
            match before.strip_suffix("add ") {
                Some(start) => result.extend([start, "use "]),
                None => result.push_str(before),
            }
            result += &(labels.input_named)(label);
            text = rest;

            let (word, _) =
                split_while(rest.strip_prefix(' ').unwrap_or(""), |c| c.is_ascii_graphic());
            let word = word.trim_end_matches([',', '.', ':', ';']);
            if let Some(value) = self.describe_value(word) {
                result += &(labels.with_value)(value);
                text = &rest[1 + word.len()..];
            }
        }
        result + text
    }

    /// Replaces the IDs of the guests and nodes that the user may see with their names: as a word, in
    /// `NODE/ID` or `ENGINE:ID`, and in the path of a permission, which takes the name too. An ID stays in the path of
    /// a file, and where the text is about the UUID itself.
    pub(super) fn with_names(&self, text: &str) -> String {
        let mut result = String::new();
        for piece in text.split_inclusive(|c: char| !c.is_ascii_graphic()) {
            let word =
                piece.trim_matches(|c: char| !c.is_ascii_graphic() || "(),.:;\"".contains(c));
            let (parent, id) = word.rsplit_once(['/', ':']).unwrap_or(("", word));
            let is_object = parent.starts_with("/nodes")
                || word[parent.len()..].starts_with(':')
                || !(parent.contains('/') || piece.starts_with(['/', '.']));
            match self.find_name(id).filter(|_| is_object && !result.ends_with("UUID ")) {
                Some(name) => result += &piece.replace(id, name),
                None => result += piece,
            }
        }
        result
    }

    fn find_name(&self, id: &str) -> Option<&str> {
        if id.len() < ID_CHARS_MIN {
            return None;
        }
        if let Some(member) = self.members().iter().find(|member| member.id == id) {
            return Some(&member.name);
        }
        self.known_guests().find(|guest| guest.key == id).map(|guest| guest.name.as_str())
    }

    /// On a page about a container, replaces "VM" in `text`, which translates `english`.
    pub(super) fn with_guest_kind(&self, text: String, english: &str) -> String {
        let kind = self.guest_context.get().map_or(self.kind_to_create(), |context| context.kind);
        if kind != Kind::Container || !means_own_guest(english, |word| self.is_vm(word)) {
            return text;
        }
        text.replace(" VM", " container").replace("虛擬機", "容器")
    }

    fn is_vm(&self, name: &str) -> bool {
        let mut vms = self.known_guests().filter(|guest| guest.kind == Kind::Vm);
        vms.any(|vm| vm.name == name || vm.key == name)
    }
}

/// Returns whether each "VM" in a message is the guest at hand. Messages say "the VM" for both kinds.
fn means_own_guest(english: &str, is_vm: impl Fn(&str) -> bool) -> bool {
    if english.contains("container") || english.starts_with("VM") {
        return false;
    }
    english.match_indices(" VM").all(|(at, word)| {
        let (before, after) = (&english[..at], &english[at + word.len()..]);
        let next = after.split([' ', ',', ':', ';', '.']).nth(1).unwrap_or_default();
        matches!(before.rsplit(' ').next(), Some("the" | "The" | "this" | "This"))
            && !after.starts_with(char::is_alphabetic)
            && !is_vm(next)
    })
}

/// Splits a text before the first character that does not match.
fn split_while(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c: char| !matches(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::means_own_guest;

    #[test]
    fn only_the_guest_at_hand_becomes_a_container() {
        for (message, is_own) in [
            ("The VM is being migrated.", true),
            ("the VM's disk is on LVM, so stop this VM", true),
            ("the name belongs to the VM web, which is being created", false),
            ("the VM has the address of another VM", false),
            ("the VMID is taken", false),
            ("the VM cannot become a container", false),
        ] {
            assert_eq!(means_own_guest(message, |name| name == "web"), is_own, "{message}");
        }
    }
}
