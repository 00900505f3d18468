//! The single binary: the agent, and the CLI that talks to it.

mod installer;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use peerage::daemon::reexec::{self, ON_STDIN};
use peerage::{daemon, demo};
use peerage_api::{ApiError, ErrorCode, Exit};
use peerage_base::transient_unit;
use peerage_cli::host::config::{ConfigCommand, Setting};
use peerage_cli::monitor::doctor;
use peerage_cli::{
    AgentArgs, ClientEnvironment, Command, CommandLine, Console, DemoArgs, GuideArgs, HelperArgs,
    RestoreArgs,
};
use peerage_guide::{TOPICS, Topic};
use peerage_host::config::{self, Config, ConfigError, Environment, Flags};
use peerage_host::log;
use peerage_store::StoreError;
use peerage_types::text;
use serde_json::Value;

/// What `--version` prints after the name; see `build.rs`.
const VERSION: &str = env!("PEERAGE_BUILD_VERSION");

/// How long a command that has ended waits for its blocking calls.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The subprocesses that change the host, and have no logger of their own.
const LOGGING_SUBPROCESSES: [&str; 5] = [
    peerage_helper::JOB,
    peerage_helper::RESTORE_NETWORK,
    peerage_helper::RESTORE_STORAGE,
    peerage_helper::units::watchdog::CHOOSE,
    peerage_uplink::GUARD,
];

fn main() -> ExitCode {
    if let Some(exit) = run_subprocess() {
        return exit;
    }
    let topics = TOPICS.iter().map(|topic| topic.name).collect();
    peerage_cli::handle_shell_completion(client_environment, topics);
    let exit = match CommandLine::read_with_version(std::env::args_os(), VERSION) {
        Ok(line) => run_command(line),
        Err(exit) => exit,
    };
    ExitCode::from(exit as u8)
}

/// Runs the internal subprocess that the first argument names, if it names one.
fn run_subprocess() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let name = arguments.next()?.into_string().ok()?;
    if LOGGING_SUBPROCESSES.contains(&name.as_str()) {
        log::begin("info").expect("the filter is valid");
    }
    let has_succeeded = match name.as_str() {
        transient_unit::LAUNCHER => return Some(transient_unit::launcher_main(arguments)),
        transient_unit::ATTACHER => return Some(transient_unit::attacher_main(arguments)),
        peerage_apply::RENDER => peerage_apply::render_main().is_ok(),
        peerage_helper::PROBE => {
            peerage_helper::probe_main();
            true
        }
        peerage_helper::HOST_TASK => {
            peerage_helper::host_task_main();
            true
        }
        peerage_helper::JOB => {
            report(peerage_helper::job_main(arguments.next().unwrap_or_default().as_ref()))
        }
        peerage_helper::RESTORE_NETWORK => report(peerage_helper::restore_network_main()),
        peerage_helper::RESTORE_STORAGE => report(peerage_helper::restore_storage_main()),
        peerage_helper::CONSOLE => report(peerage_helper::console_main()),
        peerage_helper::vms::WORKER => report(peerage_worker::worker_main()),
        peerage_uplink::GUARD => {
            let mode = arguments.next().and_then(|mode| mode.into_string().ok());
            report(peerage_uplink::guard_main(mode.as_deref()))
        }
        peerage_helper::vms::OBSERVER => report(peerage_worker::observer_main()),
        peerage_worker::DISARM => report(peerage_worker::disarm_main()),
        peerage_worker::FIREWALL_GUARD => report(peerage_worker::firewall_guard_main()),
        peerage_worker::GUARD => report(peerage_worker::guard_main()),
        peerage_helper::units::watchdog::CHOOSE => {
            report(peerage_helper::units::watchdog::choose_main())
        }
        peerage_worker::SHUTDOWN => report(peerage_worker::shutdown_main()),
        peerage_worker::STARTUP => {
            let step = arguments.next().and_then(|step| step.into_string().ok());
            report(peerage_worker::startup_main(step.as_deref()))
        }
        peerage_worker::HOOK => report(peerage_worker::hook_main(&to_strings(arguments))),
        peerage_worker::REBOOT_WATCHER => {
            report(peerage_worker::reboot_watcher_main(&to_strings(arguments)))
        }
        peerage_worker::USB_WATCHER => {
            report(peerage_worker::usb_watcher_main(&to_strings(arguments)))
        }
        _ => return None,
    };
    Some(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the error of a subprocess, and returns whether it has succeeded.
fn report(result: Result<(), impl std::fmt::Display>) -> bool {
    result.inspect_err(|error| eprintln!("{error}")).is_ok()
}

fn to_strings(arguments: impl Iterator<Item = OsString>) -> Vec<String> {
    arguments.filter_map(|argument| argument.into_string().ok()).collect()
}

fn run_command(line: CommandLine) -> Exit {
    let environment = read_environment();
    let mut console = Console::of_this_process(line.json);
    let Some(command) = line.command else { return peerage_cli::print_quick_start(&mut console) };
    let needs_no_agent = matches!(
        command,
        Command::Agent(_)
            | Command::Helper(_)
            | Command::Demo(_)
            | Command::Config(_)
            | Command::Guide(_)
            | Command::Login(_)
            | Command::Logout(_)
    );
    if needs_no_agent && line.through.is_some() {
        let error = ApiError::new(ErrorCode::BadRequest, "this command does not use an agent");
        return console
            .end_of(Err(error.hint("leave out --node; the command applies to this host")));
    }
    match command {
        Command::Agent(args) => {
            let flags = flags_from_args(args, line.socket);
            match resolve_join_token(flags).and_then(|flags| run_agent(&flags, &environment)) {
                Err(error) if log::to_journal() => {
                    let hint = error.hint.map(|hint| format!(": {hint}")).unwrap_or_default();
                    log::log_fatal(error.message + &hint);
                    error.code.exit()
                }
                outcome => console.end_of(outcome),
            }
        }
        Command::Helper(args) => console.end_of(run_helper(args)),
        Command::Demo(DemoArgs { nodes, once }) => {
            console.end_of(demo::run(demo::Options { nodes, once }).map_err(to_api_error))
        }
        Command::Guide(GuideArgs { topic }) => print_guide(topic.as_deref(), &mut console),
        Command::Config(ConfigCommand::Show { config }) => {
            let config = config
                .map(|file| if file.as_os_str() == ON_STDIN { "/dev/stdin".into() } else { file });
            let flags = Flags { config, socket: line.socket, ..Flags::default() };
            show_config(&flags, &environment, &mut console)
        }
        Command::Reset(args) if args.data_dir.is_some() => {
            let folder = args.data_dir.clone().unwrap_or_default();
            match daemon::become_owner(&folder) {
                Ok(()) => {
                    peerage_cli::reset_stopped(&args, &folder, daemon::reset_identity, &mut console)
                }
                Err(error) => console.end_of(Err(error)),
            }
        }
        Command::Restore(args) if args.identity && !args.dry_run => {
            restore_identity(&args, &environment, &mut console)
        }
        Command::Login(args) => {
            let exit = block_on(args.run(&client_environment(), &mut console));
            exit.unwrap_or_else(|error| console.end_of(Err(error)))
        }
        Command::Logout(args) => args.run(&client_environment(), &mut console),
        command => run_with_client(
            command,
            line.socket,
            line.through.as_deref(),
            &environment,
            &mut console,
        )
        .unwrap_or_else(|error| console.end_of(Err(error))),
    }
}

fn run_helper(HelperArgs { config, listen }: HelperArgs) -> Result<(), ApiError> {
    let file = config.unwrap_or_else(|| peerage_helper::FILE.into());
    // The helper logs to stderr, which goes to the journal when systemd starts it.
    let _ = log::begin("info");
    let agent_config = file.with_file_name("peerage.toml");
    if let Err(error) = config::former_key::convert_file(&agent_config) {
        tracing::warn!(%error, "cannot rename the key `hands` in the configuration");
    }
    peerage_helper::serve(peerage_helper::Options { file, socket: listen }).map_err(to_api_error)
}

fn show_config(flags: &Flags, environment: &Environment, console: &mut Console) -> Exit {
    let settings = Config::load(flags, environment).map_err(config_error).and_then(|config| {
        log::check_filter(&config.log).map_err(|error| log_filter_error(&config, &error))?;
        if let Some(warning) = config.warning() {
            console.warn(warning);
        }
        Ok(config_settings(&config))
    });
    peerage_cli::host::config::show(settings, console)
}

fn restore_identity(args: &RestoreArgs, environment: &Environment, console: &mut Console) -> Exit {
    let folder = match &args.data_dir {
        Some(folder) => folder.clone(),
        None => match Config::load(&Flags::default(), environment) {
            Ok(config) => config.data_dir,
            Err(error) => return console.end_of(Err(config_error(error))),
        },
    };
    if let Err(exit) = peerage_cli::confirm_identity_restore(args, &folder, console) {
        return exit;
    }
    // If this switches the user, the new process gets the backup on its stdin.
    let source =
        if args.file.as_os_str() == ON_STDIN { Path::new("/dev/stdin") } else { &args.file };
    let outcome = daemon::become_owner_with(&folder, source).and_then(|()| {
        let backup = peerage_cli::BackupInput::open(&args.file, console)?;
        daemon::restore_identity(&folder, backup.path()).map_err(|error| backup.rename_in(error))
    });
    peerage_cli::print_identity_restore(outcome, console)
}

/// Runs a command that talks to an agent, which forwards it to `node` if one is given.
fn run_with_client(
    command: Command,
    socket: Option<PathBuf>,
    node: Option<&str>,
    environment: &Environment,
    console: &mut Console,
) -> Result<Exit, ApiError> {
    if rustix::process::geteuid().is_root() {
        peerage_helper::change_log::begin_for_command();
    }
    let client_environment = client_environment().with_socket_flag(socket.clone());
    let client = client_environment.client()?;
    client_environment.announce(&client, console);
    let client = client.through(node).with_backups(daemon::BACKUPS);
    let client = client.with_secrets_check(peerage_server::api::list_missing_secrets);
    let client = client.with_allowlist(daemon::open_allowlist);
    let client = client.with_installer(installer::INSTALLER);

    let Command::Doctor(args) = command else {
        return block_on(peerage_cli::run_command(command, client, console));
    };
    let flags = Flags { config: args.config.clone(), socket, ..Flags::default() };
    let config = Config::load(&flags, environment).map_err(doctor_config_error);
    let host = doctor::LocalHost {
        settings: config.as_ref().map(config_settings).map_err(Clone::clone),
        check: &|agent_runs| match &config {
            Ok(config) => daemon::check_host(config, agent_runs),
            Err(_) => Vec::new(),
        },
    };
    block_on(doctor::run(args, Some(host), &client, console))
}

/// Runs a CLI command. It does one thing at a time, so a single-threaded runtime is enough.
fn block_on(command: impl Future<Output = Exit>) -> Result<Exit, ApiError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| to_api_error(error.into()))?;
    let exit = runtime.block_on(command);
    // Dropping the runtime would wait for a name lookup that has timed out.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(exit)
}

/// Returns what decides whether a command goes to the local agent or to a server.
fn client_environment() -> ClientEnvironment {
    let environment = read_environment();
    let socket = config::client_socket(None, &environment);
    let data_dir = peerage_host::config::client_data_dir(&environment);
    ClientEnvironment::new(environment, socket, &data_dir)
}

/// Prints a topic of the guide, or lists the topics.
fn print_guide(topic: Option<&str>, console: &mut Console) -> Exit {
    let text = match topic {
        None => {
            let topics: Vec<_> =
                TOPICS.iter().map(|topic| format!("{:22}{}", topic.name, topic.about())).collect();
            topics.join("\n") + "\n\npeerage guide TOPIC prints one; every node has them at /guide"
        }
        Some(name) => match Topic::named(name) {
            Some(topic) => topic.text.trim_end().to_owned(),
            None => {
                let message = format!("the guide has no topic {name:?}");
                let error = ApiError::new(ErrorCode::NotFound, message);
                return console.end_of(Err(error.hint("`peerage guide` lists the topics")));
            }
        },
    };
    console.print(&text)
}

/// Resolves the join token. `--join -` reads it from stdin. A token in the arguments is hidden by
/// re-executing this process without it.
fn resolve_join_token(mut flags: Flags) -> Result<Flags, ApiError> {
    match flags.join.as_deref() {
        None => Ok(flags),
        Some(ON_STDIN) => {
            let bytes = reexec::read_token_from_stdin().map_err(|error| token_error(&error))?;
            let read = text::decode_text(&bytes).map_err(|error| token_error(&error))?;
            let token = text::join_wrapped_token(&read);
            if token.is_empty() {
                return Err(token_error(&"stdin is empty"));
            }
            flags.join = Some(token);
            Ok(flags)
        }
        Some(token) => {
            let error = reexec::reexec_with_token(token);
            let message = format!("cannot hide the Join Information from other users: {error}");
            Err(ApiError::new(ErrorCode::Failed, message).hint(
                "put it into a file that only the agent's user reads, and use --join-file FILE",
            ))
        }
    }
}

fn log_filter_error(config: &Config, error: &log::FilterError) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("invalid log = {:?}: {error}", config.log))
        .hint("for example: info, debug, or warn,peerage=debug")
}

fn run_agent(flags: &Flags, environment: &Environment) -> Result<(), ApiError> {
    let config = Config::load(flags, environment).map_err(config_error)?;
    let level = log::begin(&config.log).map_err(|error| log_filter_error(&config, &error))?;
    if let Some(warning) = config.warning() {
        tracing::warn!("{warning}");
    }
    let mut running_config = config.clone();
    let flags = flags.clone();
    let environment = environment.clone();
    let reload = move || {
        let new = Config::load(&flags, &environment).map_err(|error| error.to_string())?;
        level.change(&new.log).map_err(|error| format!("invalid log = {:?}: {error}", new.log))?;
        let summary = running_config.reload_message(&new);
        running_config.log = new.log;
        Ok(summary)
    };
    daemon::run(config, Box::new(reload)).map_err(to_api_error)
}

/// Returns the process's environment variables. Those that are not valid UTF-8 are skipped, because
/// peerage uses none.
fn read_environment() -> Environment {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn flags_from_args(args: AgentArgs, socket: Option<PathBuf>) -> Flags {
    let AgentArgs { config, data_dir, listen, advertise, name, join, join_file, replace, web } =
        args;
    Flags { config, data_dir, socket, listen, advertise, name, join, join_file, replace, web }
}

/// Lists the configuration entries for `config show`.
fn config_settings(config: &Config) -> Vec<Setting> {
    config.entries().iter().map(to_setting).collect()
}

/// Converts a configuration error to an API error. An invalid configuration yields exit code 2, on
/// which the systemd unit does not restart the agent.
fn config_error(error: ConfigError) -> ApiError {
    let code = if error.is_final() { ErrorCode::BadRequest } else { ErrorCode::Failed };
    ApiError::new(code, error.to_string())
        .hint("`peerage config show` shows the effective values and their sources")
}

/// Like [`config_error`], but marks a file that this user may not read, which the doctor skips.
fn doctor_config_error(error: ConfigError) -> ApiError {
    let is_denied = match &error {
        ConfigError::Unreadable { source, .. } => source.kind() == ErrorKind::PermissionDenied,
        _ => false,
    };
    let mut error = config_error(error);
    if is_denied {
        error.code = ErrorCode::Forbidden;
    }
    error
}

/// Converts an error to an API error, with its chain of causes on one line. An error that a restart
/// cannot fix gets the code `Refused`, so that systemd does not restart the agent in a loop.
fn to_api_error(error: anyhow::Error) -> ApiError {
    let needs_operator = error.downcast_ref().is_some_and(StoreError::needs_operator);
    let code = if needs_operator { ErrorCode::Refused } else { ErrorCode::Failed };
    ApiError::new(code, format!("{error:#}"))
}

fn token_error(error: &dyn std::fmt::Display) -> ApiError {
    let message = format!("--join {ON_STDIN} could not read Join Information: {error}");
    ApiError::new(ErrorCode::BadRequest, message)
        .hint("pass the output of `peerage invite` on stdin, or use --join-file FILE")
}

fn to_setting(config_entry: &config::ConfigEntry) -> Setting {
    Setting {
        key: config_entry.key,
        value: match (config_entry.key, config_entry.value.as_slice()) {
            ("advertise" | "link" | "web_trusted_origins" | "web_trusted_proxies", addresses) => {
                Value::from(addresses)
            }
            (key, [value]) if config::FLAGS.contains(&key) => Value::from(value == "true"),
            (_, [value]) => Value::from(value.as_str()),
            (_, []) => Value::Null,
            (_, values) => Value::from(values),
        },
        source: config_entry.source.clone(),
    }
}
