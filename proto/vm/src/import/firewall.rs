//! Gives an imported guest the firewall that it had in Proxmox VE.

use peerage_firewall::pve::{GuestFirewall, ImportedCard};
use peerage_firewall::{Rule, Switches};
use peerage_guest::vm::Difference;
use peerage_guest::vm::import::SourceNic;

/// Maximum number of lines that are listed as lost.
const LOSSES_MAX: usize = 50;

/// The text of a guest's `.fw` file, and its cards so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct ForeignFirewall {
    /// It is empty if the guest has none, and `None` if that is unknown.
    pub(crate) text: Option<String>,
    cards: Vec<ImportedCard>,
}

impl ForeignFirewall {
    /// Notes that a card is imported, with the number `index`.
    pub(crate) fn add_card(&mut self, source: &SourceNic, index: u8) {
        if let Some(Ok(number)) = source.name.strip_prefix("net").map(str::parse) {
            self.cards.push(ImportedCard { number, index, is_filtered: source.firewall });
        }
    }

    /// Turns the firewall on if it was, lists what is lost, and returns the rules.
    pub(crate) fn translate(
        &self,
        switches: &mut Switches,
        differences: &mut Vec<Difference>,
    ) -> Vec<Rule> {
        let Some(text) = &self.text else {
            if self.cards.iter().any(|card| card.is_filtered) {
                let effect = "its firewall rules were not found, so it is on without any: put VMID.fw beside \
                              the configuration, or afterwards run `peerage guest set --firewall false`";
                differences.push(Difference::visible("firewall", "", effect));
                switches.enabled = true;
            }
            return Vec::new();
        };

        let GuestFirewall { is_enabled, rules, losses } = GuestFirewall::parse(text, &self.cards);
        switches.enabled = is_enabled;
        if is_enabled {
            let effect = "its firewall is on, even if that of its former cluster was off";
            differences.push(Difference::minor("firewall", "", effect));
        }
        for loss in losses.iter().take(LOSSES_MAX) {
            let difference = Difference::minor("firewall", &loss.line, loss.effect);
            differences.push(Difference {
                needs_consent: is_enabled && !loss.line.starts_with('|'),
                ..difference
            });
        }
        if losses.len() > LOSSES_MAX {
            let effect =
                format!("{} more lines are not imported as they are", losses.len() - LOSSES_MAX);
            differences.push(Difference::visible("firewall", "", effect));
        }
        rules
    }
}
