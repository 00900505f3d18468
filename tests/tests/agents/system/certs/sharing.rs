//! Tests that the private key of a shared certificate reaches only the nodes that the certificate
//! is assigned to.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use peerage_tests::acme::{AcmeResource, AcmeSite, cert_serial};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;

use super::cert_dns_name;

/// Byte range of the private scalar in a PKCS #8 P-256 key.
const SCALAR: std::ops::Range<usize> = 36..68;

#[test]
fn shared_key_is_limited_to_named_nodes_and_rotated() {
    let Some(site) = AcmeSite::with_nodes(3) else { return };
    let agent = &site.fleet[0];
    site.add_cert("tls", json!({"nodes": ["pve-1", "pve-2"], "folder": site.mounted_path("tls")}));
    site.add_cert(
        "own",
        json!({"nodes": ["pve-2"], "shape": "node", "folder": site.mounted_path("own")}),
    );
    let first = agent.wait_for_valid_cert("tls");
    agent.wait_for_valid_cert("own");
    assert_eq!(nodes_with_key(&site, "tls"), [true, true, false]);
    assert_eq!(nodes_with_key(&site, "own"), [false, true, false]);

    agent.set_cert("tls", json!({"nodes": ["pve-1", "pve-2", "pve-3"]}));
    agent.wait_for_cert("tls", "is on three nodes", |cert| cert.deployed == 3);
    assert_eq!(site.deployed_cert(2, "tls").serial, cert_serial(&first));
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("tls")), 1);

    agent.set_cert("tls", json!({"nodes": ["pve-2", "pve-3"]}));
    agent.wait_for_renewed_cert(&first);
    assert_eq!(nodes_with_key(&site, "tls"), [false, true, true]);
}

/// Returns, for each node, whether any of its files contains the private key that is deployed on
/// the second node. Also asserts that the key is in no log, backup or export.
fn nodes_with_key(site: &AcmeSite, folder: &str) -> [bool; 3] {
    site.fleet.wait_converged();
    let file = site.node_file_path(1, folder).join("current/privkey.pem");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let pem = fs::read_to_string(file).unwrap();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap();
    let scalar = &key.secret_der()[SCALAR];
    let hex = HEXLOWER.encode(scalar);
    let patterns = [scalar, hex.as_bytes(), &pem.lines().nth(2).unwrap().as_bytes()[..24]];
    [0, 1, 2].map(|node| {
        let agent = &site.fleet[node];
        let (backup, export) = (agent.temp_file_path("backup"), agent.temp_file_path("export"));
        agent.run_cli(&["backup", "--force", backup.to_str().unwrap()]).assert_exit(0);
        fs::write(&export, agent.run_cli(&["settings", "export"]).assert_exit(0).stdout).unwrap();
        let found = find_files_containing(&agent.temp_file_path(""), &patterns);
        let is_public =
            |file: &PathBuf| [&backup, &export, &agent.temp_file_path("agent.log")].contains(&file);
        assert!(!found.iter().any(is_public), "{found:?}");
        !found.is_empty()
    })
}

fn find_files_containing(path: &Path, patterns: &[&[u8]]) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .flatten()
            .flat_map(|entry| find_files_containing(&entry.path(), patterns))
            .collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    let has = |form: &&[u8]| bytes.windows(form.len()).any(|part| part == *form);
    Vec::from_iter(patterns.iter().any(has).then(|| path.to_owned()))
}
