//! `peerage cert import`: reads the directories of certbot, acme.sh and Proxmox VE without
//! modifying them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use peerage_api::certs::{Cert, ImportCert};
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

use super::show;
use crate::client::source::read_text_file;
use crate::completion::section_assignment_completer;
use crate::output::table::Table;
use crate::settings::{Assignment, read_assignments};
use crate::{CliResult, Client, Console};

/// Maximum size of a chain or key file, in bytes.
const PEM_BYTES_MAX: u64 = 64 * 1024;

/// Maximum length of a certificate name that is derived from a directory name. It leaves space for
/// a numeric suffix that makes the name unique.
const NAME_CHARS_MAX: usize = 60;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The directory to import from. For certbot: /etc/letsencrypt, or one live/NAME. For acme.sh:
    /// ~/.acme.sh, or one DOMAIN. For Proxmox VE: /etc/pve for this host's certificate, or one
    /// nodes/NAME
    folder: PathBuf,
    /// Fields to set on each imported certificate. With account=NAME, the certificate is renewed
    /// when due
    #[arg(value_name = "FIELD=VALUE", add = section_assignment_completer("certs"))]
    fields: Vec<Assignment>,
    /// The name of the certificate, if there is only one [default: the name of its directory]
    #[arg(long)]
    name: Option<String>,
    /// Only list the certificates found
    #[arg(long)]
    dry_run: bool,
}

/// A certificate and its key, found in a directory of certbot, acme.sh or Proxmox VE.
#[derive(Debug, Serialize)]
struct DiscoveredCert {
    name: String,
    program: &'static str,
    /// The path of the chain file.
    chain: String,
    /// The path of the key file.
    key: String,
}

pub(super) async fn run_import(
    args: ImportArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let folder = args.folder.display();
    let mut found = find_certs(&args.folder).map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("cannot read {folder}: {error}"))
    })?;
    let are_secret = false;
    let fields = read_assignments("certs", args.fields, are_secret, client, console).await?;
    match (found.as_mut_slice(), args.name) {
        ([], _) => {
            let message = format!("{folder} contains no certificate with its key");
            let hint = "name a directory of certbot, acme.sh or Proxmox VE: see --help";
            return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint).into());
        }
        ([cert], Some(name)) => cert.name = name,
        (several @ [_, _, ..], name) if name.is_some() || fields.contains_key("folder") => {
            let message =
                format!("{} certificates cannot share one name or one directory", several.len());
            let hint = "import them one by one; --dry-run alone lists their directories";
            return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
        }
        _ => {}
    }
    if !args.dry_run {
        return import_all(&found, &fields, client, console).await;
    }
    if !console.wants_json() {
        let mut table = Table::new(&["NAME", "FROM", "CHAIN"]);
        for cert in &found {
            table.add_row([cert.name.as_str(), cert.program, &cert.chain]);
        }
        console.print_table(&table)?;
    }
    console.print_result(&found, "nothing was imported")
}

/// Imports the certificates. Continues after a rejected one, since old directories often contain
/// expired certificates.
async fn import_all(
    found: &[DiscoveredCert],
    fields: &Fields,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut certs = Vec::new();
    let mut errors = Vec::new();
    for cert in found {
        match cert.send_to_agent(fields, client, console).await {
            Ok(imported) => certs.push(imported),
            Err(mut error) => {
                error.message = format!("{} was not imported: {}", cert.name, error.message);
                errors.push(error);
            }
        }
    }
    if !certs.is_empty() {
        show::print_certs(&certs, console)?;
        console.print_info("where peerage already had a newer certificate, it keeps that one");
        console.print_info(match certs.iter().all(|cert| cert.fields.contains_key("account")) {
            true => "peerage renews them from now on: turn off the other program's timer",
            false => "peerage renews only those that are imported with account=NAME",
        });
    }
    // The first error carries the messages of all.
    let mut errors = errors.into_iter();
    let Some(mut error) = errors.next() else { return Ok(()) };
    for next in errors {
        error.message += &format!("\n  {}", next.message);
    }
    Err(error.into())
}

impl DiscoveredCert {
    /// Returns the certificate directly in `folder`, if there is one.
    fn find_in_directory(folder: &Path) -> Option<Self> {
        // Resolve symlinks to get the real directory name: in Proxmox VE, `local` links to the
        // directory named after the node.
        let real = folder.canonicalize().ok()?;
        let base = real.file_name()?.to_str()?;
        let domain = base.strip_suffix("_ecc").unwrap_or(base);
        let domain_key = format!("{domain}.key");
        let proxy = format!("pveproxy-{base}");
        let layouts = [
            ("certbot", base, "fullchain.pem", "privkey.pem"),
            ("acme.sh", domain, "fullchain.cer", domain_key.as_str()),
            ("Proxmox VE", proxy.as_str(), "pveproxy-ssl.pem", "pveproxy-ssl.key"),
        ];

        layouts.into_iter().find_map(|(program, name, chain, key)| {
            // Check only that the files exist. If one is unreadable, the later read fails with an
            // error that names the file.
            let [chain, key] = [chain, key].map(|file| {
                let path = folder.join(file);
                path.symlink_metadata().ok()?;
                path.to_str().map(str::to_owned)
            });
            Some(Self { name: cert_name_from_directory(name), program, chain: chain?, key: key? })
        })
    }

    async fn send_to_agent(
        &self,
        fields: &Fields,
        client: &Client,
        console: &mut Console,
    ) -> Result<Cert, ApiError> {
        let chain = read_text_file(self.chain.as_ref(), PEM_BYTES_MAX, console)?;
        let key = read_text_file(self.key.as_ref(), PEM_BYTES_MAX, console)?;
        client
            .call(&ImportCert { name: self.name.clone(), fields: fields.clone(), chain, key })
            .await
    }
}

/// Finds the certificate in a directory, or those in its immediate subdirectories, and gives each a
/// unique name. In /etc/pve this reads only `local`, so the keys of other hosts are not copied.
fn find_certs(folder: &Path) -> io::Result<Vec<DiscoveredCert>> {
    if let Some(cert) = DiscoveredCert::find_in_directory(folder) {
        return Ok(vec![cert]);
    }
    let live = folder.join("live");
    let entries = fs::read_dir(if live.is_dir() { &live } else { folder })?;
    let subdirectories =
        entries.map(|entry| Ok(entry?.path())).collect::<io::Result<BTreeSet<_>>>()?;
    let mut found: Vec<_> = subdirectories
        .iter()
        .filter_map(|folder| DiscoveredCert::find_in_directory(folder))
        .collect();
    let mut taken = BTreeSet::new();
    for cert in &mut found {
        let plain = cert.name.clone();
        let mut number = 1;
        while !taken.insert(cert.name.clone()) {
            number += 1;
            cert.name = format!("{plain}-{number}");
        }
    }
    Ok(found)
}

/// Converts a directory name into a valid certificate name.
fn cert_name_from_directory(folder: &str) -> String {
    let mut name = folder
        .replace('*', "wildcard")
        .replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "-");
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        name.insert_str(0, "cert-");
    }
    name.truncate(NAME_CHARS_MAX);
    name
}
