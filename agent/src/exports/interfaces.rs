//! The stable items of `peerage-server`, `peerage-guide`, `peerage-web` and `peerage-cli`.

/// The handlers of the API operations, independent of the transport.
pub mod api {
    pub use peerage_server::api::{
        Agent, AgentServices, ApiResult, Calls, ChangeWatcher, FeedEvent, FileDownload, ItemStream,
        Lazy, List, MetricsSnapshot, NodeOutline, NotReadyError, OtherNode, Reply, ReplyShape,
        Serve, StreamLimits, StreamStep, Target, VisibilityFilter, WebStatus, authorize_operation,
        backup_error, describe_section, inspect_backup, list_missing_secrets, node_error,
        query_backup,
    };
    pub use peerage_server::compat::authorize;

    #[doc(hidden)]
    pub use peerage_server::api::{
        ApiResult as Answer, ChangeWatcher as News, FeedEvent as Happening,
        FileDownload as FileSent, ItemStream as Items, Lazy as Due, MetricsSnapshot as Figures,
        NotReadyError as Unready, ReplyShape as Form, StreamLimits as End, StreamStep as Step,
        VisibilityFilter as Sight, WebStatus as WebStanding,
        authorize_operation as admit_operation, backup_error as not_read,
        inspect_backup as look_at_kept, node_error as not_turned, query_backup as ask_kept,
    };
    #[doc(hidden)]
    pub use peerage_server::compat::authorize as admit;
}

/// The command-line interface: parses arguments, calls the agent and prints the result.
pub mod cli {
    pub use peerage_cli::compat::{CommandLine, run, run_with_client};
    pub use peerage_cli::{
        AgentArgs, AllowlistEntry, AllowlistFile, BackupInput, Backups, CliError, Client, Command,
        Console, DemoArgs, GuideArgs, HelperArgs, ListMissingSecrets, OpenAllowlist, RestoreArgs,
        Terminal, confirm_identity_restore, handle_shell_completion, print_identity_restore,
        print_quick_start, reset_stopped,
    };

    #[doc(hidden)]
    pub use peerage_cli::{
        CliError as Stop, HelperArgs as HandsArgs, confirm_identity_restore as confirm_return,
        handle_shell_completion as answer_shell, print_identity_restore as show_return,
        print_quick_start as show_way_in,
    };

    /// The `peerage config show` command, which prints the agent's configuration.
    pub mod config {
        pub use peerage_cli::config::{ConfigCommand, Setting, show};
    }

    /// `peerage doctor`: checks a node and its cluster, and prints a remedy for each problem.
    pub mod doctor {
        pub use peerage_cli::doctor::{DoctorArgs, LocalHost, run};
    }
}

/// The user guide, embedded in the binary as Markdown topics.
pub mod guide {
    pub use peerage_guide::{TOPICS, TOPICS_ZH_HANT, Topic};
}

/// The HTTP front end of an `Agent`.
pub mod http {
    pub use peerage_server::http::{
        BindError, Socket, Web, bind_web, router, serve, serve_calls, serve_web,
        serve_web_with_proxy_networks, with_security_layers,
    };

    #[doc(hidden)]
    pub use peerage_server::http::{
        cookie_value, error_response, expired_session_cookie, file_download_response,
        require_caller, session_cookie, with_security_layers as guarded,
    };
}

/// The monitoring endpoints: `/healthz` for readiness and `/metrics` for Prometheus.
pub mod monitoring {
    pub use peerage_server::monitoring::{METRICS, Metric, MetricKind, meter, routes};
}

/// The server-rendered web UI. It calls the same operations as the API, with the same privileges.
pub mod web {
    pub use peerage_web::pages;
}
