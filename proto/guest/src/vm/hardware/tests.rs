//! The syntax of the lists.

use std::fmt::Display;
use std::str::FromStr;

use serde_json::json;

use super::*;

#[track_caller]
fn assert_syntax<T: FromStr + Display>(accepted: &[(&str, &str)], refused: &[&str]) {
    for (text, canonical) in accepted {
        let parsed = text.parse::<T>().ok().map(|value| value.to_string());
        assert_eq!(parsed.as_deref(), Some(*canonical), "{text}");
    }
    for text in refused {
        assert!(text.parse::<T>().is_err(), "{text}");
    }
}

#[test]
fn cpu_flags_have_a_sign_and_may_be_separated_as_in_proxmox_ve() {
    assert_syntax::<CpuFlags>(
        &[
            ("+pcid;-aes", "-aes,+pcid"),
            ("+sse4.1, +md-clear", "+md-clear,+sse4.1"),
            ("none", "none"),
        ],
        &["", "pcid", "+", "+pcid,-pcid", "+a'b", "+a=1", "+pcid,"],
    );
}

#[test]
fn hyperv_lists_known_enlightenments_and_a_vendor() {
    assert_syntax::<HyperV>(
        &[("time,relaxed,vendor_id=NV43FIX", "relaxed,time,vendor_id=NV43FIX"), ("none", "none")],
        &["", "fast", "vendor_id=", "vendor_id=thirteenbytes", "vendor_id=<a>"],
    );
    let all = HyperV::of(Enlightenment::ALL);
    assert_eq!(all.to_string().parse(), Ok(all));
}

#[test]
fn smbios_text_keeps_its_commas_and_equals_signs() {
    let text = "manufacturer=Acme,, Inc.,,,serial=ds=nocloud;h=a";
    let bios = "bios-date=01/31/2027,bios-release=1.16";
    assert_syntax::<Smbios>(
        &[(text, text), (bios, bios), ("none", "none")],
        &[
            "",
            "manufacturer=Acme, Inc.",
            "serail=1",
            "bios-date=2027-01-31",
            "bios-release=abc",
            "uuid=1",
            "serial=",
            "serial=a\nb",
            "sku=1,sku=2",
        ],
    );
    assert!(text.parse::<Smbios>().unwrap().selects_datasource());
}

#[test]
fn pci_addresses_are_in_hex_and_within_range() {
    assert_syntax::<PciLocation>(
        &[("6:12", "06:12.0"), ("00:1F.7", "00:1f.7")],
        &["", "18", "00:20.0", "00:01.8", "0000:00:01.0"],
    );
    assert_syntax::<PciAddresses>(
        &[("scsi1=1:0,cloud-init=0:1d", "cloud-init=00:1d.0,scsi1=01:00.0")],
        &["usb", "net0=0:3", "usb=0:3,usb=0:4"],
    );
    assert_syntax::<PciControllers>(
        &[("pci-bridge=5:1", "pci-bridge=05:01.0")],
        &["pcie-root=0:1"],
    );
}

#[test]
fn unknown_setting_is_refused_in_a_request_and_skipped_in_a_response() {
    let newer = json!({"sockets": 2, "display": "hologram", "future": 1});
    assert!(serde_json::from_value::<HardwareSettings>(newer.clone()).is_err());
    let known = HardwareSettings { sockets: Some(2), ..HardwareSettings::default() };
    assert_eq!(HardwareSettings::deserialize_known(newer).unwrap(), known);
}
