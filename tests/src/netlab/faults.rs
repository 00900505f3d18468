//! Network faults between hosts, implemented as nftables bridge rules.

use std::fmt::Write;

use super::layout::bridge_port_name;

/// A network fault. Hosts are identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkFault {
    /// Hosts on different sides cannot reach each other.
    Partition(Vec<Vec<usize>>),
    /// Packets from one host to another are dropped; the reverse direction works.
    OneWay {
        /// The host whose packets are lost.
        from: usize,
        /// The host that does not receive them.
        to: usize,
    },
    /// Two hosts cannot reach each other, but both reach all others.
    PairCut(usize, usize),
    /// Drops this percentage of all packets.
    Loss(u8),
    /// Drops this percentage of the packets to and from one host.
    LossAt(usize, u8),
}

/// Returns an `nft` script that replaces the current rules with those for the given faults.
pub(super) fn nft_script(faults: &[NetworkFault], networks: usize) -> String {
    // Deleting a missing table fails, so create it first, which is a no-op if it exists.
    let mut script = String::from("table bridge faults\ndelete table bridge faults\n");
    if faults.is_empty() {
        return script;
    }
    script.push_str("table bridge faults {\nchain forward {\n");
    script.push_str("type filter hook forward priority 0; policy accept;\n");
    for fault in faults {
        for network in 0..networks {
            fault.write_rules(network, &mut script);
        }
    }
    script.push_str("}\n}\n");
    script
}

impl NetworkFault {
    fn write_rules(&self, network: usize, script: &mut String) {
        let ports = |hosts: &[usize]| {
            let quoted = hosts.iter().map(|host| format!("{:?}", bridge_port_name(network, *host)));
            format!("{{ {} }}", quoted.collect::<Vec<_>>().join(", "))
        };
        let mut rule = |rule: String| writeln!(script, "{rule}").expect("text can be appended to");
        match self {
            Self::Partition(sides) => {
                for (at, from) in sides.iter().enumerate() {
                    for (other, to) in sides.iter().enumerate() {
                        if at != other && !from.is_empty() && !to.is_empty() {
                            rule(format!("iifname {} oifname {} drop", ports(from), ports(to)));
                        }
                    }
                }
            }
            Self::OneWay { from, to } => {
                // Keep neighbour discovery working, or the reverse direction would soon fail too.
                let way = format!("iifname {} oifname {}", ports(&[*from]), ports(&[*to]));
                rule(format!("{way} ether type ip drop"));
                rule(format!("{way} ether type ip6 meta l4proto != ipv6-icmp drop"));
            }
            Self::PairCut(one, other) => {
                for (from, to) in [(one, other), (other, one)] {
                    rule(format!("iifname {} oifname {} drop", ports(&[*from]), ports(&[*to])));
                }
            }
            Self::Loss(percent) => rule(format!("numgen random mod 100 < {percent} counter drop")),
            Self::LossAt(host, percent) => {
                for way in ["iifname", "oifname"] {
                    let port = ports(&[*host]);
                    rule(format!("{way} {port} numgen random mod 100 < {percent} counter drop"));
                }
            }
        }
    }
}
