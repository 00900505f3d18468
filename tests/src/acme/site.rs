//! An ACME test environment: a cluster whose nodes run privileged helpers, together with a CA and a
//! name server.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::challtestsrv::MockDns;
use super::daemon::temp_dir_with;
use super::front::{CaFeatures, Front};
use super::knot::Knot;
use super::pebble::{Pebble, PebbleConfig};
use super::tls::IssuedCert;
use crate::helper::{HelperHost, HelperProcess};
use crate::skip::require_programs;
use crate::{Fleet, Lab, Layout, ProcessOutput};

/// Options for an [`AcmeSite`].
#[derive(Debug, Clone, Copy, Default)]
pub struct SiteOptions {
    /// The settings of pebble, the test CA.
    pub policy: PebbleConfig,
    /// Extra behaviour that the CA proxy adds to pebble.
    pub proxy_options: CaFeatures,
    /// If true, Knot serves DNS and the nodes solve DNS-01 challenges through RFC 2136 updates. If
    /// false, they solve HTTP-01 challenges on port 80, and a name without records resolves to the
    /// first node.
    pub has_knot: bool,
}

/// A test cluster with its own CA and name server. It is configured with an ACME account named `ca`
/// and a challenge plugin named `usual`.
#[derive(Debug)]
pub struct AcmeSite {
    /// The nodes. Node `i` runs on host `i`.
    pub fleet: Fleet,
    helpers: Vec<HelperProcess>,
    /// The proxy through which the nodes reach the CA.
    pub front: Front,
    /// The test CA.
    pub pebble: Pebble,
    dns: Option<MockDns>,
    knot: Option<Knot>,
    /// The network namespaces that act as hosts. The last one runs the CA and the name server.
    pub lab: Lab,
    /// A path that is the same on all nodes. Each node's privileged helper sees that node's own
    /// directory mounted there.
    mount_point: TempDir,
}

impl AcmeSite {
    /// Creates an ACME test environment with default options. Prints a skip message and returns
    /// `None` if this machine cannot run one.
    pub fn with_nodes(nodes: usize) -> Option<Self> {
        Self::with_options(nodes, SiteOptions::default())
    }

    /// Creates an ACME test environment like [`AcmeSite::with_nodes`], with options. No account is
    /// registered if the CA requires external account binding.
    pub fn with_options(nodes: usize, options: SiteOptions) -> Option<Self> {
        let for_dns: &[_] =
            if options.has_knot { &["knotd", "kdig"] } else { &["pebble-challtestsrv"] };
        require_programs(&["pebble", "setpriv"]);
        require_programs(for_dns);
        let (lab, mount_point) =
            (Lab::build_or_skip(Layout::with_hosts(nodes + 1))?, temp_dir_with(&[]));
        let (host, address) = (lab.host(nodes), lab.addresses(nodes)[0]);
        let pebble = Pebble::start(host, address, options.policy);
        let fleet = Fleet::create_from_agents((0..nodes).map(|node| lab.new_agent(node)).collect());
        let helpers = fleet.iter().enumerate().map(|(node, agent)| {
            let (folder, seen_as) = (agent.temp_file_path("files"), mount_point.path().to_owned());
            fs::create_dir_all(folder.join("www")).expect("a folder of the test can be written");
            HelperProcess::start_on_host(
                Some(HelperHost { network: lab.host(node).clone(), folder, mount_point: seen_as }),
                agent,
                "",
            )
        });
        let site = Self {
            helpers: helpers.collect(),
            front: Front::start(&pebble, options.proxy_options),
            dns: (!options.has_knot).then(|| MockDns::start(host, lab.addresses(0)[0])),
            knot: options.has_knot.then(|| Knot::start_primary(host, address)),
            fleet,
            pebble,
            lab,
            mount_point,
        };
        site.set_helper_allowlist("");
        site.add_plugin("usual", json!({}));
        if !options.policy.needs_eab {
            site.register_account("ca", &["--agree-tos"], "").assert_exit(0);
        }
        site.fleet.wait_converged();
        Some(site)
    }

    /// Returns the mock name server. Panics if the environment uses Knot instead.
    pub fn mock_dns(&self) -> &MockDns {
        self.dns.as_ref().expect("the site has no Knot")
    }

    /// Returns the Knot name server. Panics if the environment does not use Knot.
    pub fn knot(&self) -> &Knot {
        self.knot.as_ref().expect("the site has Knot")
    }

    /// Returns the IPv4 address of a node.
    pub fn node_address(&self, node: usize) -> IpAddr {
        self.lab.addresses(node)[0]
    }

    /// Returns the address of the CA and the name server.
    pub fn ca_address(&self) -> IpAddr {
        self.node_address(self.lab.host_count() - 1)
    }

    /// Returns the ACME directory URL of the CA proxy.
    pub fn directory_url(&self) -> String {
        format!("https://{}/dir", self.ca_address())
    }

    /// Returns the index of the node with this address.
    pub fn node_with_address(&self, address: IpAddr) -> usize {
        (0..self.fleet.len())
            .find(|node| self.node_address(*node) == address)
            .expect("a node has it")
    }

    /// Writes the privileged helper's allowlist on all nodes. It allows port 80, the node's
    /// directory and its webroot `www`, followed by the TOML in `extra_entries`.
    pub fn set_helper_allowlist(&self, extra_entries: &str) {
        let folder = self.mount_point.path().display();
        let list = format!(
            "[http-01]\n[webroot]\nfolders = ['{folder}/www']\n\
             [[folder]]\npath = '{folder}'\nsecrets = true\n{extra_entries}"
        );
        self.helpers.iter().for_each(|helper| helper.set_allowlist(&list));
    }

    /// Returns `path` below the mount point at which each node's helper sees its own directory. The
    /// settings refer to files by this path.
    pub fn mounted_path(&self, path: &str) -> PathBuf {
        self.mount_point.path().join(path)
    }

    /// Returns where a path relative to a node's mounted directory is really stored, so that the
    /// test can access it.
    pub fn node_file_path(&self, node: usize, path: &str) -> PathBuf {
        self.fleet[node].temp_file_path("files").join(path)
    }

    /// Reads the certificate that a node has deployed to `folder`, which is relative to the node's
    /// mounted directory.
    #[track_caller]
    pub fn deployed_cert(&self, node: usize, folder: &str) -> IssuedCert {
        let chain =
            fs::read_to_string(self.node_file_path(node, folder).join("current/fullchain.pem"));
        IssuedCert::from_pem_chain(&chain.expect("the files are deployed"))
    }

    /// Runs `acme account add` on the first node, against the CA proxy.
    pub fn register_account(&self, name: &str, args: &[&str], stdin: &str) -> ProcessOutput {
        let mut command = self.fleet[0].cli_command(&["acme", "account", "add", name]);
        command.args(["--directory", &self.directory_url(), "--ca-file"]);
        ProcessOutput::run(command.arg(self.pebble.certificate_file()).args(args), stdin)
    }

    /// Registers an account directly with pebble, bypassing the proxy, and returns its directory
    /// URL.
    #[track_caller]
    pub fn register_account_without_proxy(&self, name: &str) -> String {
        let directory = format!("https://{}:{}/dir", self.ca_address(), Pebble::PORT);
        let request = json!({"directory": directory, "ca": self.pebble.certificate, "agree": true});
        self.fleet[0]
            .client()
            .post(&format!("acme/accounts/{name}"), &request)
            .expect("it registers");
        directory
    }

    /// Adds a challenge plugin. Its `type` defaults to `rfc2136` if Knot is running, and otherwise
    /// to `standalone`.
    #[track_caller]
    pub fn add_plugin(&self, name: &str, fields: Value) {
        let (server, dns) = (self.ca_address(), [format!("{}:53", self.ca_address())]);
        let method = match (fields.get("type"), &self.knot) {
            (None, Some(_)) => {
                json!({"type": "rfc2136", "server": server, "key-name": Knot::KEY_NAME, "key": Knot::KEY})
            }
            _ => json!({"type": "standalone"}),
        };
        let common = json!({"resolvers": dns, "nameservers": dns, "self-check-timeout": 2});
        let body = json!({"fields": merge_objects([common, method, fields])});
        self.fleet[0].client().post(&format!("acme/plugins/{name}"), &body).expect("it sets");
    }

    /// Adds a certificate through the first node. By default it is shared by all nodes and covers
    /// `NAME.example.test`.
    #[track_caller]
    pub fn add_cert(&self, name: &str, fields: Value) {
        let usual = json!({
            "names": [format!("{name}.example.test")], "shape": "shared",
            "account": "ca", "plugin": "usual", "takeover": 1, "retry": 1,
        });
        self.fleet[0].set_cert(name, merge_objects([usual, fields]));
    }

    /// Returns a certbot command that obtains a certificate on the first node and keeps all its
    /// files in `folder`.
    pub fn certbot_command(&self, directory: &str, folder: &Path, name: &str) -> Command {
        let mut command = Command::new("certbot");
        command.args(["certonly", "--standalone", "-n", "--server", directory, "-d", name]);
        command.args(["--agree-tos", "--register-unsafely-without-email"]);
        for option in ["--config-dir", "--work-dir", "--logs-dir"] {
            command.arg(option).arg(folder.join(option.trim_start_matches('-')));
        }
        command.env("REQUESTS_CA_BUNDLE", self.pebble.certificate_file()).env("no_proxy", "*");
        self.lab.host(0).enter_on_spawn(&mut command);
        command
    }
}

/// Merges JSON objects. Later fields override earlier ones.
fn merge_objects<const N: usize>(objects: [Value; N]) -> Value {
    Value::Object(objects.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect())
}
