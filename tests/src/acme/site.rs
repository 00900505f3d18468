//! A fleet with its hands, a CA and a name server.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::challtestsrv::MockDns;
use super::daemon::folder_with;
use super::front::{Front, Manners};
use super::knot::Knot;
use super::pebble::{Pebble, Policy};
use super::tls::Issued;
use crate::hands::{Hands, Host};
use crate::skip::require_programs;
use crate::{Fleet, Lab, Layout, Ran};

/// What is special about a site.
#[derive(Debug, Clone, Copy, Default)]
pub struct Setup {
    /// How pebble treats its clients.
    pub policy: Policy,
    /// What the front adds.
    pub manners: Manners,
    /// Whether Knot serves DNS and names are proved by RFC 2136. Otherwise they are proved on port 80, and
    /// a name without records has the address of the first node.
    pub has_knot: bool,
}

/// Nodes with the account `ca` and the plugin `usual`.
#[derive(Debug)]
pub struct Site {
    /// The nodes, each on the host of its index.
    pub fleet: Fleet,
    hands: Vec<Hands>,
    /// The CA as the nodes see it.
    pub front: Front,
    /// The CA.
    pub pebble: Pebble,
    dns: Option<MockDns>,
    knot: Option<Knot>,
    /// The hosts. The last one is that of the CA and the name server.
    pub lab: Lab,
    /// Here the hands of each node see a folder of their own.
    mount_point: TempDir,
}

impl Site {
    /// A usual site; `None`, after a word on that, where this machine cannot have one.
    pub fn of(nodes: usize) -> Option<Self> {
        Self::with(nodes, Setup::default())
    }

    /// As [`Site::of`], for a special one. It has no account if that needs a binding.
    pub fn with(nodes: usize, setup: Setup) -> Option<Self> {
        let for_dns: &[_] =
            if setup.has_knot { &["knotd", "kdig"] } else { &["pebble-challtestsrv"] };
        require_programs(&["pebble", "setpriv"]);
        require_programs(for_dns);
        let (lab, mount_point) = (Lab::built(Layout::of(nodes + 1))?, folder_with(&[]));
        let (host, address) = (lab.host(nodes), lab.addresses(nodes)[0]);
        let pebble = Pebble::start(host, address, setup.policy);
        let fleet = Fleet::found_of((0..nodes).map(|node| lab.agent(node)).collect());
        let hands = fleet.iter().enumerate().map(|(node, agent)| {
            let (folder, seen_as) = (agent.file("files"), mount_point.path().to_owned());
            fs::create_dir_all(folder.join("www")).expect("a folder of the test can be written");
            Hands::on(Some(Host { network: lab.host(node).clone(), folder, seen_as }), agent, "")
        });
        let site = Self {
            hands: hands.collect(),
            front: Front::before(&pebble, setup.manners),
            dns: (!setup.has_knot).then(|| MockDns::start(host, lab.addresses(0)[0])),
            knot: setup.has_knot.then(|| Knot::primary(host, address)),
            fleet,
            pebble,
            lab,
            mount_point,
        };
        site.allow("");
        site.plugin("usual", json!({}));
        if !setup.policy.needs_eab {
            site.register("ca", &["--agree-tos"], "").exits(0);
        }
        site.fleet.converged();
        Some(site)
    }

    /// The name server of a site without Knot.
    pub fn dns(&self) -> &MockDns {
        self.dns.as_ref().expect("the site has no Knot")
    }

    /// The name server of a site with Knot.
    pub fn knot(&self) -> &Knot {
        self.knot.as_ref().expect("the site has Knot")
    }

    /// The IPv4 address of a node.
    pub fn address(&self, node: usize) -> IpAddr {
        self.lab.addresses(node)[0]
    }

    /// The address of the CA and the name server.
    pub fn ca_address(&self) -> IpAddr {
        self.address(self.lab.hosts() - 1)
    }

    /// The URL of the front's directory.
    pub fn directory(&self) -> String {
        format!("https://{}/dir", self.ca_address())
    }

    /// The node that has this address.
    pub fn node_at(&self, address: IpAddr) -> usize {
        (0..self.fleet.len()).find(|node| self.address(*node) == address).expect("a node has it")
    }

    /// Lists this in hands.toml of all nodes, beside port 80, their folder and the webroot `www` in it.
    pub fn allow(&self, more: &str) {
        let folder = self.mount_point.path().display();
        let list = format!(
            "[http-01]\n[webroot]\nfolders = ['{folder}/www']\n\
             [[folder]]\npath = '{folder}'\nsecrets = true\n{more}"
        );
        self.hands.iter().for_each(|hands| hands.list(&list));
    }

    /// A path in the folder that each node has for itself, as settings name it.
    pub fn folder(&self, path: &str) -> PathBuf {
        self.mount_point.path().join(path)
    }

    /// Where the test finds that path of one node.
    pub fn file(&self, node: usize, path: &str) -> PathBuf {
        self.fleet[node].file("files").join(path)
    }

    /// The certificate that a node has deployed into this [folder](Site::folder).
    #[track_caller]
    pub fn deployed(&self, node: usize, folder: &str) -> Issued {
        let chain = fs::read_to_string(self.file(node, folder).join("current/fullchain.pem"));
        Issued::leaf_of(&chain.expect("the files are deployed"))
    }

    /// Runs `acme account add` for the front on the first node.
    pub fn register(&self, name: &str, args: &[&str], stdin: &str) -> Ran {
        let mut command = self.fleet[0].cli_command(&["acme", "account", "add", name]);
        command.args(["--directory", &self.directory(), "--ca-file"]);
        Ran::run(command.arg(self.pebble.certificate_file()).args(args), stdin)
    }

    /// Registers an account at pebble itself, past the front, and returns its directory.
    #[track_caller]
    pub fn register_directly(&self, name: &str) -> String {
        let directory = format!("https://{}:{}/dir", self.ca_address(), Pebble::PORT);
        let wish = json!({"directory": directory, "ca": self.pebble.certificate, "agree": true});
        self.fleet[0].client().post(&format!("acme/accounts/{name}"), &wish).expect("it registers");
        directory
    }

    /// Adds a plugin. Without `type` it is of the site's usual type.
    #[track_caller]
    pub fn plugin(&self, name: &str, fields: Value) {
        let (server, dns) = (self.ca_address(), [format!("{}:53", self.ca_address())]);
        let method = match (fields.get("type"), &self.knot) {
            (None, Some(_)) => {
                json!({"type": "rfc2136", "server": server, "key-name": Knot::KEY_NAME, "key": Knot::KEY})
            }
            _ => json!({"type": "standalone"}),
        };
        let common = json!({"resolvers": dns, "nameservers": dns, "self-check-timeout": 2});
        let body = json!({"fields": merged([common, method, fields])});
        self.fleet[0].client().post(&format!("acme/plugins/{name}"), &body).expect("it sets");
    }

    /// Adds a certificate on the first node. Unless the fields say otherwise, all nodes share it, and it is
    /// for `NAME.example.test`.
    #[track_caller]
    pub fn add(&self, name: &str, fields: Value) {
        let usual = json!({
            "names": [format!("{name}.example.test")], "shape": "shared",
            "account": "ca", "plugin": "usual", "takeover": 1, "retry": 1,
        });
        self.fleet[0].set_cert(name, merged([usual, fields]));
    }

    /// The command by which certbot gets a certificate on the first node, with all its files in `folder`.
    pub fn certbot(&self, directory: &str, folder: &Path, name: &str) -> Command {
        let mut command = Command::new("certbot");
        command.args(["certonly", "--standalone", "-n", "--server", directory, "-d", name]);
        command.args(["--agree-tos", "--register-unsafely-without-email"]);
        for option in ["--config-dir", "--work-dir", "--logs-dir"] {
            command.arg(option).arg(folder.join(option.trim_start_matches('-')));
        }
        command.env("REQUESTS_CA_BUNDLE", self.pebble.certificate_file()).env("no_proxy", "*");
        self.lab.host(0).enter(&mut command);
        command
    }
}

/// One object of all fields. A later one wins.
fn merged<const N: usize>(objects: [Value; N]) -> Value {
    Value::Object(objects.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect())
}
