//! The certificates with which QEMU's own programs use TLS between hosts.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::hosts::Site;

/// Gives each host's QEMU a certificate for the name `peer`.
pub fn install_certificates(site: &Site) {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf =
        CertificateParams::new(["peer".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
    for dir in site.iter().map(|host| host.path("/etc/pki/qemu")) {
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("ca-cert.pem"), authority.pem()).unwrap();
        for role in ["server", "client"] {
            fs::write(dir.join(format!("{role}-cert.pem")), leaf.pem()).unwrap();
            fs::write(dir.join(format!("{role}-key.pem")), key.serialize_pem()).unwrap();
        }
    }
}
