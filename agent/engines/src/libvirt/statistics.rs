//! Reads the sizes and counters of all domains, over libvirt's read-only socket.
//!
//! The names of the fields are those of `virConnectGetAllDomainStats`, which `virsh domstats` prints.

use std::collections::BTreeMap;

use peerage_inventory::GUESTS_MAX;

use super::{Access, Domain, close_connection, list_domains, open_connection};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::xdr::{TypedValue, XdrReader, XdrWriter};

/// Procedure numbers from libvirt's remote_protocol.x.
const GET_INFO: u32 = 16;
const GET_ALL_STATS: u32 = 344;

/// `virDomainStatsTypes`.
const BALLOON: u32 = 1 << 2;
const INTERFACE: u32 = 1 << 4;
const BLOCK: u32 = 1 << 5;

/// `virConnectGetAllDomainStatsFlags`. With `NOWAIT`, a domain that is busy has fewer fields.
const ACTIVE: u32 = 1;
const NOWAIT: u32 = 1 << 29;

/// Maximum number of disks, and of network cards, that are read of one domain.
const DEVICES_MAX: u64 = 256;

/// A guest's report of its memory is ignored after this many seconds. Without a period for the
/// statistics, the only report is from the guest's boot.
const MEMORY_REPORT_AGE_MAX_S: u64 = 120;

/// The bytes that the guest has received and sent through each device, by the device's name.
pub type DeviceCounters = BTreeMap<String, (u64, u64)>;

/// One reading of a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DomainStatistics {
    /// Its UUID.
    pub uuid: String,
    /// Its name.
    pub name: String,
    /// The number that libvirt has given to this run of the domain, or `None` if it is off.
    pub run: Option<u32>,
    /// The number of its virtual CPUs.
    pub cores: u32,
    /// Its memory, without what the balloon has taken.
    pub memory_kib: u64,
    /// What the guest has recently reported to be in use, without caches.
    pub memory_used_kib: Option<u64>,
    /// The bytes read and written, or `None` if libvirt has not reported them.
    pub disks: Option<DeviceCounters>,
    /// The bytes received and sent, or `None` if libvirt has not reported them.
    pub cards: Option<DeviceCounters>,
}

/// Reads the statistics of all domains. `now_s` is the host's Unix time.
///
/// libvirt asks each QEMU, so this does not return while one of them hangs. The call then keeps one
/// of libvirt's threads even if it is dropped. Later calls skip that domain.
///
/// # Errors
/// libvirt cannot be reached, or refuses.
pub async fn read_domain_statistics(
    site: &EngineSite,
    now_s: u64,
) -> Result<Vec<DomainStatistics>, EngineError> {
    let mut rpc = open_connection(&site.place, Access::ReadOnly).await?;
    let arguments = XdrWriter::default()
        .put_u32(0) // An empty list selects all domains.
        .put_u32(BALLOON | INTERFACE | BLOCK)
        .put_u32(ACTIVE | NOWAIT);
    let mut active = decode_records(rpc.call_procedure(GET_ALL_STATS, arguments).await??)?;

    let mut domains = Vec::new();
    for domain in list_domains(&mut rpc, 0).await? {
        // Skip a domain that has been undefined since it was listed.
        let Ok(mut info) = rpc.call_procedure(GET_INFO, domain.encode()).await? else { continue };
        let _state = info.read_u32()?;
        let _maximum_memory = info.read_u64()?;
        let memory_kib = info.read_u64()?;
        let cores = info.read_u32()?;

        let fields = active.remove(&domain);
        let run = fields.is_some().then_some(domain.number);
        let fields = fields.unwrap_or_default();
        domains.push(DomainStatistics {
            uuid: domain.uuid_string(),
            name: domain.name,
            run,
            cores,
            memory_kib,
            memory_used_kib: fields.memory_used_kib(now_s),
            disks: fields.counters("block", "rd", "wr"),
            cards: fields.counters("net", "rx", "tx"),
        });
    }

    close_connection(rpc).await;
    Ok(domains)
}

/// Decodes a list of `remote_domain_stats_record`.
fn decode_records(mut reply: XdrReader) -> Result<BTreeMap<Domain, Fields>, EngineError> {
    let mut records = BTreeMap::new();
    let count = (reply.read_u32()? as usize).min(GUESTS_MAX);
    for _ in 0..count {
        let domain = Domain::decode(&mut reply)?;
        let mut fields = Fields::default();
        for _ in 0..reply.read_u32()? {
            let name = reply.read_string()?;
            fields.0.insert(name, reply.read_typed_value()?);
        }
        records.insert(domain, fields);
    }
    Ok(records)
}

/// The fields of one domain's record.
#[derive(Default)]
struct Fields(BTreeMap<String, TypedValue>);

impl Fields {
    fn number(&self, name: &str) -> Option<u64> {
        match self.0.get(name)? {
            TypedValue::Number(number) => Some(*number),
            TypedValue::Text(_) => None,
        }
    }

    fn memory_used_kib(&self, now_s: u64) -> Option<u64> {
        if now_s.abs_diff(self.number("balloon.last-update")?) > MEMORY_REPORT_AGE_MAX_S {
            return None;
        }
        // Windows counts the pages in the balloon as part of its total, and Linux does not.
        let total = self.number("balloon.available")?.min(self.number("balloon.current")?);
        // Older drivers report only the memory that not even a cache uses.
        let free = self.number("balloon.usable").or_else(|| self.number("balloon.unused"))?;
        total.checked_sub(free)
    }

    /// Returns the counters of the devices in a group. One without counters, such as an empty CD
    /// drive, is left out.
    fn counters(&self, group: &str, inward: &str, outward: &str) -> Option<DeviceCounters> {
        let count = self.number(&format!("{group}.count"))?.min(DEVICES_MAX);
        let mut devices = DeviceCounters::new();
        for index in 0..count {
            let [inward, outward] = [inward, outward]
                .map(|direction| self.number(&format!("{group}.{index}.{direction}.bytes")));
            if let Some(TypedValue::Text(name)) = self.0.get(&format!("{group}.{index}.name"))
                && let Some(counters) = inward.zip(outward)
            {
                devices.insert(name.clone(), counters);
            }
        }
        // A busy domain has the names of its disks, but none of their counters.
        (count == 0 || !devices.is_empty()).then_some(devices)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_000;

    /// Parses fields as `virsh domstats` prints them.
    fn fields(text: &str) -> Fields {
        let mut fields = Fields::default();
        for (name, value) in text.split_whitespace().filter_map(|field| field.split_once('=')) {
            let value = value.parse().map_or(TypedValue::Text(value.into()), TypedValue::Number);
            fields.0.insert(name.to_owned(), value);
        }
        fields
    }

    #[test]
    fn used_memory_is_only_what_the_guest_has_recently_reported() {
        for (report, used) in [
            ("last-update=995 available=480 usable=400 unused=100", Some(80)),
            ("last-update=995 available=480 unused=100", Some(380)),
            // Windows, with half of its memory in the balloon.
            ("last-update=995 available=1024 usable=400", Some(112)),
            // A driver without its service, no driver, and no period for the statistics.
            ("last-update=995 rss=900", None),
            ("last-update=0 rss=900", None),
            ("last-update=20 available=480 usable=400", None),
            ("last-update=995 available=480 usable=9999", None),
        ] {
            let text = format!("current=512 {report}").replace(' ', " balloon.");
            assert_eq!(fields(&format!("balloon.{text}")).memory_used_kib(NOW_S), used, "{report}");
        }
    }

    #[test]
    fn busy_domain_has_unknown_counters_and_an_empty_drive_is_skipped() {
        let names = "block.count=2 block.0.name=vda block.1.name=sda";
        assert_eq!(fields(names).counters("block", "rd", "wr"), None);

        let read = fields(&format!("{names} block.0.rd.bytes=7 block.0.wr.bytes=9 net.count=0"));
        assert_eq!(read.counters("block", "rd", "wr"), Some([("vda".to_owned(), (7, 9))].into()));
        assert_eq!(read.counters("net", "rx", "tx"), Some(DeviceCounters::new()));
    }
}
