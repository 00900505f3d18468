use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{
    Config, ConfigError, Environment, Flags, JoinSource, Listen, client_socket, short_host_name,
};

#[test]
fn later_layers_override_individual_keys() {
    let (_folder, file) =
        write_config("name = 'from-file'\ngroup = 'wheel'\nlisten = '0.0.0.0:1'\n");
    let environment =
        environment_with(&[("PEERAGE_NAME", "from-env"), ("PEERAGE_LISTEN", "[::1]:2")]);
    let flags = Flags { config: Some(file), listen: Some("[::1]:3".into()), ..Flags::default() };
    let config = Config::load(&flags, &environment).unwrap();
    assert_eq!(config.group, "wheel");
    assert_eq!(config.name, Some("from-env".parse().unwrap()));
    assert_eq!(config.listen, Listen::At("[::1]:3".parse().unwrap()));
    assert_eq!(config.data_dir, Path::new("/var/lib/peerage"));
}

#[test]
fn each_value_reports_its_source() {
    let (_folder, file) =
        write_config("group = 'wheel'\nadvertise = ['192.0.2.7', '[2001:db8::7]:9']\n");
    let source = file.display().to_string();
    let flags = Flags { config: Some(file), name: Some("n".into()), ..Flags::default() };
    let config =
        Config::load(&flags, &environment_with(&[("PEERAGE_JOIN", "peerage1-x")])).unwrap();
    let shown = |key| config.entries().iter().find(|shown| shown.key == key).unwrap().clone();
    assert_eq!(shown("group").source, source);
    assert_eq!(shown("advertise").value, ["192.0.2.7", "[2001:db8::7]:9"]);
    assert_eq!(shown("name").source, "the flag --name");
    assert_eq!(shown("log").source, "default");
    assert_eq!(shown("join").source, "the environment variable PEERAGE_JOIN");
    assert_eq!(shown("join").value, ["(given, not shown)"], "a token is a secret");
    assert!(!format!("{config:?}").contains("peerage1-x"));
    assert_eq!(config.join, Some(JoinSource::Token("peerage1-x".into())));
}

#[test]
fn unknown_key_error_names_the_key_and_file() {
    let (_folder, file) = write_config("data-dir = '/x'\n");
    let name = file.display().to_string();
    let error = load_config(file, &[]).unwrap_err();
    assert!(error.contains("\"data-dir\"") && error.contains(&name), "{error}");
    assert!(error.contains("data_dir"), "{error}");
}

#[test]
fn unknown_variable_only_causes_a_warning() {
    let variables = [
        ("PEERAGE_LISTN", "x"),
        ("PEERAGE_PORT", "tcp://10.96.0.7:4747"),
        ("PEERAGE_SERVICE_HOST", "10.96.0.7"),
        ("PEERAGE_NAME", "pve-7"),
        ("PEERAGE_CONFIG", ""),
        ("PEERAGES", "x"),
    ];
    let (_folder, file) = write_config("");
    let flags = Flags { config: Some(file), ..Flags::default() };
    let config = Config::load(&flags, &environment_with(&variables)).unwrap();
    assert_eq!(config.name, Some("pve-7".parse().unwrap()));
    let warning = config.warning().unwrap();
    assert!(
        warning.contains(": PEERAGE_LISTN, PEERAGE_PORT, PEERAGE_SERVICE_HOST;"),
        "all are named, and no other: {warning}"
    );
    assert!(warning.contains("peerage config show"), "{warning}");
    assert_eq!(Config::load(&flags, &environment_with(&variables[3..])).unwrap().warning(), None);

    let many: Vec<String> = (10..30).map(|n| format!("PEERAGE_{n}")).collect();
    let many: Vec<_> = many.iter().map(|name| (name.as_str(), "")).collect();
    let warning = Config::load(&flags, &environment_with(&many)).unwrap().warning().unwrap();
    assert!(warning.contains("PEERAGE_17 and 12 more"), "{warning}");
}

#[test]
fn disk_read_error_is_treated_as_transient() {
    let error = |source: io::Error| ConfigError::Unreadable { file: "/x".into(), source };
    assert!(!error(io::Error::from_raw_os_error(5)).is_final(), "EIO passes");
    assert!(error(io::ErrorKind::PermissionDenied.into()).is_final());
    let missing = Flags { config: Some("/no/such/file".into()), ..Flags::default() };
    assert!(Config::load(&missing, &environment_with(&[])).unwrap_err().is_final());
}

#[test]
fn file_may_use_bom_crlf_or_utf16() {
    let text = "\u{feff}# mine\r\nname = 'pve-7'\r\n[[link]]\r\naddress = '10.0.1.5' # storage\r\n";
    let (_folder, file) = write_config(text);
    let read = |file| {
        Config::load(&Flags { config: Some(file), ..Flags::default() }, &environment_with(&[]))
    };
    assert_eq!(read(file.clone()).unwrap().name, Some("pve-7".parse().unwrap()));
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, wide).unwrap();
    assert_eq!(read(file.clone()).unwrap().name, Some("pve-7".parse().unwrap()));
    fs::write(&file, b"name = '\xff'").unwrap();
    let error = read(file.clone()).unwrap_err().to_string();
    assert!(error.contains(file.to_str().unwrap()) && error.contains("UTF-8"), "{error}");
}

#[test]
fn reload_reports_when_changes_take_effect() {
    let (_folder, file) = write_config("log = 'info'\njoin = 'peerage1-x'\n");
    let flags = Flags { config: Some(file.clone()), ..Flags::default() };
    let load = || Config::load(&flags, &environment_with(&[])).unwrap();
    let before = load();
    assert_eq!(
        before.reload_message(&load()),
        "the log level is still \"info\"; nothing else has changed"
    );
    fs::write(&file, "log = 'debug'\njoin = 'peerage1-y'\nname = 'pve-7'\n").unwrap();
    assert_eq!(
        before.reload_message(&load()),
        "the log level is now \"debug\"; the changes to name, join take effect when the agent \
         restarts"
    );
}

#[test]
fn short_name_strips_the_domain_but_keeps_ip_addresses() {
    for (host, name) in [
        ("web1", "web1"),
        ("web1.example.org", "web1"),
        ("Web1.", "Web1"),
        ("localhost.localdomain", "localhost"),
        ("10.0.0.1", "10.0.0.1"),
        ("fd00::1", "fd00::1"),
        ("", ""),
    ] {
        assert_eq!(short_host_name(host), name);
    }
}

#[test]
fn long_socket_path_error_gives_length_and_source() {
    let text = format!("socket = '/{}'\n", "x".repeat(107));
    let (_folder, file) = write_config(&text);
    let name = file.display().to_string();
    let error = load_config(file, &[]).unwrap_err();
    for word in ["socket", &name, "108 bytes", "at most 107", "--socket"] {
        assert!(error.contains(word), "{word:?} is not in {error:?}");
    }
    let long = text.trim_start_matches("socket = '").trim_end_matches("'\n").to_owned();
    let error = Config::load(&Flags::default(), &environment_with(&[("PEERAGE_SOCKET", &long)]));
    assert!(error.unwrap_err().to_string().contains("PEERAGE_SOCKET"));
    let fits = Flags { socket: Some(long[..107].into()), ..Flags::default() };
    assert!(Config::load(&fits, &Environment::new()).is_ok());
}

#[test]
fn invalid_value_error_says_what_is_expected() {
    for (text, expected) in [
        ("name = 5\n", ["name", "string"]),
        ("listen = 'here'\n", ["listen", "ADDRESS:PORT"]),
        ("advertise = ['0.0.0.0']\n", ["advertise", "not a unicast host address"]),
        ("advertise = '192.0.2.7'\n", ["advertise", "sequence"]),
        ("socket = ''\n", ["socket", "empty"]),
        ("name = \n", ["not valid TOML", "line 1"]),
    ] {
        let (_folder, file) = write_config(text);
        let name = file.display().to_string();
        let error = load_config(file, &[]).unwrap_err();
        assert!(error.contains(&name), "{error}");
        assert!(expected.iter().all(|word| error.contains(word)), "{error}");
    }
}

#[test]
fn explicit_config_file_must_exist() {
    let error = load_config("/no/such/file.toml".into(), &[]).unwrap_err();
    assert!(error.contains("/no/such/file.toml"), "{error}");
}

#[test]
fn former_key_of_the_helper_is_converted() {
    for text in ["# mine\nhands = '/run/a'\n", "\u{feff}hands='/run/a'\r\n", "'hands' = '/run/a'"] {
        let (_directory, file) = write_config(text);
        for _ in 0..2 {
            assert_eq!(load_config(file.clone(), &[]).unwrap().helper, Path::new("/run/a"));
            super::former_key::convert_file(&file).unwrap();
        }
        assert_eq!(std::fs::read_to_string(file).unwrap(), text.replace("hands", "helper"));
    }
    let (_directory, file) = write_config("hands = '/run/a'\nhelper = '/run/b'\n");
    assert!(load_config(file, &[]).unwrap_err().contains("hands"));
}

#[test]
fn numbers_networks_and_toml_1_1_are_read() {
    let text = "connections = 20\nweb_trusted_proxies = ['10.0.0.0/8', '[::1]']\nguests = {\n docker = 'off',\n}";
    let (_directory, file) = write_config(text);
    let config = load_config(file, &[("PEERAGE_REPLACE", "yes")]).unwrap();
    let connections = config.entries().iter().find(|entry| entry.key == "connections").unwrap();
    assert_eq!(connections.value, ["20"]);
    let networks = Vec::from_iter(config.trusted_proxy_networks().iter().map(ToString::to_string));
    assert_eq!(networks, ["10.0.0.0/8", "::1/128"]);
    assert!(config.replace);
}

#[test]
fn join_and_join_file_conflict() {
    let (_folder, file) = write_config("join_file = '/x'\n");
    let error = load_config(file, &[("PEERAGE_JOIN", "peerage1-x")]).unwrap_err();
    assert!(error.contains("PEERAGE_JOIN") && error.contains("join_file"), "{error}");
    assert!(!error.contains("peerage1-x"), "{error}");
}

#[test]
fn environment_list_is_comma_separated() {
    let environment =
        environment_with(&[("PEERAGE_ADVERTISE", "192.0.2.7, 192.0.2.8:5"), ("PEERAGE_LOG", "")]);
    let config = Config::load(&Flags::default(), &environment).unwrap();
    assert_eq!(config.links.unwrap().0.len(), 2);
    assert_eq!(config.log, "info", "an empty variable says nothing");
}

#[test]
fn links_are_stably_sorted_by_priority() {
    let (_folder, file) = write_config(
        "[[link]]\naddress = 'PVE-1.example.org'\npriority = 2\n\
         [[link]]\naddress = '10.0.2.5:99'\nname = 'storage'\n\
         [[link]]\naddress = '[2001:db8::5]:99'\npriority = 2\n",
    );
    let flags = Flags { config: Some(file.clone()), ..Flags::default() };
    let config = Config::load(&flags, &environment_with(&[])).unwrap();
    let (links, source) = config.links.clone().unwrap();
    let links: Vec<String> = links.iter().map(ToString::to_string).collect();
    assert_eq!(links, ["10.0.2.5:99@1 (storage)", "pve-1.example.org@2", "[2001:db8::5]:99@2"]);
    assert_eq!(source, file.display().to_string());
    let shown = config.entries().iter().find(|shown| shown.key == "link").unwrap();
    assert_eq!(
        shown.value,
        ["pve-1.example.org@2", "10.0.2.5:99@1 (storage)", "[2001:db8::5]:99@2"]
    );
    assert_eq!(shown.source, source);
}

#[test]
fn advertise_keeps_its_order_and_overrides_file_links() {
    let (_folder, file) = write_config("[[link]]\naddress = '10.0.1.5'\n");
    let advertise = vec!["10.0.9.9".to_owned(), "10.0.3.3:7".to_owned()];
    let flags = Flags { config: Some(file), advertise, ..Flags::default() };
    let (links, source) = Config::load(&flags, &environment_with(&[])).unwrap().links.unwrap();
    let links: Vec<String> = links.iter().map(ToString::to_string).collect();
    assert_eq!(
        (links, source.as_str()),
        (vec!["10.0.9.9@1".into(), "10.0.3.3:7@2".into()], "the flag --advertise")
    );
}

#[test]
fn invalid_link_error_gives_key_and_reason() {
    for (text, expected) in [
        ("[[link]]\naddress = '10.0.0.300'\n", ["link", "four numbers from 0 to 255"]),
        ("[[link]]\naddress = 'pve_1..lan'\n", ["link", "empty label before a dot"]),
        ("[[link]]\naddress = 'fe80::1'\n", ["link", "link-local"]),
        ("[[link]]\naddress = '10.0.1.5'\npriority = 0\n", ["link", "from 1 (highest) to 255"]),
        ("[[link]]\naddress = '10.0.1.5'\npriority = -1\n", ["link", "from 1 (highest) to 255"]),
        ("[[link]]\naddress = '10.0.1.5'\nprio = 1\n", ["prio", "priority"]),
        ("[[link]]\npriority = 1\n", ["link", "address"]),
        ("[link]\naddress = '10.0.1.5'\n", ["link", "sequence"]),
        ("[[link]]\naddress = '10.0.1.5'\n[[link]]\naddress = '10.0.1.5'\n", ["link", "twice"]),
        (
            "advertise = ['10.0.1.5']\n[[link]]\naddress = '10.0.1.6'\n",
            ["[[link]]", "remove one of them"],
        ),
    ] {
        let (_folder, file) = write_config(text);
        let name = file.display().to_string();
        let error = load_config(file, &[]).unwrap_err();
        assert!(error.contains(&name), "{text}: {error}");
        assert!(expected.iter().all(|word| error.contains(word)), "{text}: {error}");
    }
    let error = Config::load(&Flags::default(), &environment_with(&[("PEERAGE_LINK", "10.0.1.5")]));
    let error = error.unwrap_err().to_string();
    assert!(error.contains("PEERAGE_LINK") && error.contains("PEERAGE_ADVERTISE"), "{error}");
}

#[test]
fn client_socket_follows_config_precedence() {
    let (_folder, file) = write_config("socket = '/from/file'\n");
    let file = file.display().to_string();
    let both = environment_with(&[("PEERAGE_CONFIG", &file), ("PEERAGE_SOCKET", "/from/env")]);
    let only_file = environment_with(&[("PEERAGE_CONFIG", &file)]);
    let none = environment_with(&[("PEERAGE_CONFIG", "/no/such/file")]);
    assert_eq!(client_socket(Some("/flag".into()), &both), Path::new("/flag"));
    assert_eq!(client_socket(None, &both), Path::new("/from/env"));
    assert_eq!(client_socket(None, &only_file), Path::new("/from/file"));
    assert_eq!(client_socket(None, &none), Path::new(super::SOCKET));
    assert_eq!(super::config_file_from_env(&environment_with(&[("PEERAGE_CONFIG", "")])), None);
}

fn load_config(file: PathBuf, variables: &[(&str, &str)]) -> Result<Config, String> {
    let flags = Flags { config: Some(file), ..Flags::default() };
    Config::load(&flags, &environment_with(variables)).map_err(|error| error.to_string())
}

fn write_config(text: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("peerage.toml");
    fs::write(&file, text).unwrap();
    (folder, file)
}

fn environment_with(variables: &[(&str, &str)]) -> Environment {
    variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}
