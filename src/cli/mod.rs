//! The program's entry: dispatches arguments and environment to the server or to a command.
//!
//! The server exits with 0 after a clean shutdown, 1 after a failed startup or a fault, and 2 if
//! the command line cannot be parsed. The other commands use etcdctl's exit codes.

mod discovery;

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use bramble_commands::ctl;
use bramble_core::cli::systemd;
use bramble_core::config::{
    self, Command, Config, ConfigError, ConfigErrorKind, ETCD_VERSION, Notice, Program, lossless,
};
use bramble_core::error::Fault;
use bramble_core::unit_status::SHOW_LOG;
use bramble_core::{escape, host, logging};

#[doc(hidden)] // for the binary
pub use bramble_core::go::errno_text;

/// Exit code for a command line that cannot be parsed.
const USAGE: u8 = 2;
/// Exit code of every other failure.
const FAILURE: u8 = 1;

/// Runs the program with the process's arguments and environment, and returns its exit code.
pub fn main() -> ExitCode {
    run(std::env::args_os(), std::env::vars_os(), serve)
}

/// Serves until SIGTERM or SIGINT, shuts down cleanly, and then terminates the process with that
/// signal. As PID 1 of a container it returns instead.
///
/// # Errors
/// The fault that prevented startup or stopped the server.
pub fn serve(config: Config) -> Result<(), Fault> {
    bramble_core::cli::serve::serve(config, discovery::discover)
}

/// Like [`main`], with the caller's arguments, environment and server.
///
/// `args` starts with the program's path. `serve` runs the server until it stops.
pub fn run(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    serve: impl FnOnce(Config) -> Result<(), Fault>,
) -> ExitCode {
    let mut args = args.into_iter();
    let path = args.next().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
    let program = Program::named(&path);
    let name = name(program);
    let encode = |text: OsString| lossless::encode(text.as_encoded_bytes());
    let args: Vec<String> = args.map(encode).collect();
    if let Some(command @ ("gateway" | "grpc-proxy")) = args.first().map(String::as_str) {
        print_error(&format!(
            "{name} {command} is not supported: point clients directly at the cluster members\n"
        ));
        return ExitCode::from(FAILURE);
    }
    let env: Vec<(String, String)> =
        env.into_iter().map(|(key, value)| (encode(key), encode(value))).collect();
    let tool = tool_name(&path);
    // The server takes no positional argument, so an unknown word is a mistyped command. Under the
    // name `etcd` it gets etcd's error.
    if tool.is_some()
        || ctl::is_command(&args)
        || program == Program::Bramble && ctl::first_word(&args).is_some()
    {
        return ExitCode::from(ctl::run(tool.unwrap_or(name), &args, &env));
    }
    match config::read(program, &args, &env) {
        Ok(Command::Help) => print_help(program),
        Ok(Command::Version) => print(&version(program)),
        Ok(Command::Serve(config)) => start(*config, serve),
        Err(error) => report_config_error(name, &error),
    }
}

/// `--help`. Scripts search it for flags, so only a terminal gets the commands alone.
fn print_help(program: Program) -> ExitCode {
    let commands = if program == Program::Bramble {
        format!("{}\n", ctl::brief_help())
    } else {
        String::new()
    };
    if program == Program::Bramble && io::stdout().is_terminal() {
        return print(&commands);
    }
    print_error(&format!("{}\n", config::usage(name(program))));
    print(&format!("{commands}{}\n", config::help_for(program)))
}

/// The etcd tool that the binary is named after, if any. Under such a name it never runs a server.
fn tool_name(path: &str) -> Option<&'static str> {
    ["etcdctl", "etcdutl"].into_iter().find(|tool| path.rsplit('/').next() == Some(tool))
}

fn name(program: Program) -> &'static str {
    match program {
        Program::Etcd => "etcd",
        Program::Bramble => "bramble",
    }
}

fn start(config: Config, serve: impl FnOnce(Config) -> Result<(), Fault>) -> ExitCode {
    // Logging may start a thread, which must not get a malloc arena of its own.
    host::share_one_heap();
    if let Err(fault) = logging::install(&config.log, config.log_rotation.as_ref()) {
        report_without_logger(&fault.to_string());
        return ExitCode::from(FAILURE);
    }
    log_notices(&config.notices);
    let result = serve(config);
    if let Err(fault) = &result {
        systemd::failed_with(fault);
        log::error!(target: logging::FATAL, error:% = fault; "server exited with a fatal error");
    }
    log::logger().flush();
    ExitCode::from(if result.is_ok() { 0 } else { FAILURE })
}

fn report_config_error(name: &str, error: &ConfigError) -> ExitCode {
    if let ConfigErrorKind::Usage(text) = &error.cause {
        return usage_error(name, text);
    }
    let cause = match &error.cause {
        ConfigErrorKind::Usage(text) | ConfigErrorKind::Flags(text) => {
            format!("invalid settings: {}", lossless::lossy(text))
        }
        ConfigErrorKind::Conflict(variable) => {
            format!("invalid settings: {variable} and its flag are both set")
        }
    };
    systemd::failed(&cause, "sudoedit /etc/default/bramble");
    if let Err(fault) = logging::install(&error.log, None) {
        print_error(&format!("{}{fault}\n", logging::fatal_prefix()));
        // The configuration error must still be reported. This cannot fail, as it opens no file.
        _ = logging::install(
            &config::Log { outputs: vec!["stderr".into()], ..error.log.clone() },
            None,
        );
    }
    log_notices(&error.notices);
    match &error.cause {
        ConfigErrorKind::Usage(text) | ConfigErrorKind::Flags(text) => {
            log::error!(error = lossless::lossy(text).as_str(); "failed to verify flags")
        }
        ConfigErrorKind::Conflict(variable) => log::error!(
            target: logging::FATAL,
            "environment-variable" = variable.as_str();
            "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))"
        ),
    }
    log::logger().flush();
    ExitCode::from(FAILURE)
}

fn log_notices(notices: &[Notice]) {
    for notice in notices {
        let fields = Fields(&notice.fields);
        log::logger().log(
            &log::Record::builder()
                .level(notice.level)
                .target(module_path!())
                .module_path_static(Some(module_path!()))
                .file_static(Some(file!()))
                .line(Some(line!()))
                .key_values(&fields)
                .args(format_args!("{}", notice.message))
                .build(),
        );
    }
}

/// Adapts a notice's fields to the `log` crate.
struct Fields<'a>(&'a [(&'static str, String)]);

impl log::kv::Source for Fields<'_> {
    fn visit<'kvs>(
        &'kvs self,
        visitor: &mut dyn log::kv::VisitSource<'kvs>,
    ) -> Result<(), log::kv::Error> {
        self.0
            .iter()
            .try_for_each(|(key, value)| visitor.visit_pair((*key).into(), value.as_str().into()))
    }
}

fn usage_error(name: &str, text: &str) -> ExitCode {
    report_without_logger(&escape::bytes(&lossless::bytes(text)));
    print_error(&format!("{}\n", config::usage(name)));
    ExitCode::from(USAGE)
}

/// Reports why the process exits before it has a logger.
fn report_without_logger(cause: &str) {
    systemd::failed(cause, SHOW_LOG);
    print_error(&format!("{}{cause}\n", logging::fatal_prefix()));
}

/// The output of `--version`. Under the name `etcd` it has etcd's four lines, which scripts parse.
/// The commit is known only if `BRAMBLE_GIT_SHA` was set at build time.
fn version(program: Program) -> String {
    let own = env!("CARGO_PKG_VERSION");
    let platform = format!("{}/{}", std::env::consts::OS, go_arch(std::env::consts::ARCH));
    match program {
        Program::Etcd => format!(
            "etcd Version: {ETCD_VERSION}\nGit SHA: {}\nGo Version: none (bramble {own}, Rust)\nGo OS/Arch: {platform}\n",
            option_env!("BRAMBLE_GIT_SHA").unwrap_or("not provided")
        ),
        Program::Bramble => {
            format!("bramble {own}\netcd Version: {ETCD_VERSION}\nOS/Arch: {platform}\n")
        }
    }
}

/// Go's name of an architecture.
fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

/// Writes to stdout. A closed pipe yields a failure exit code instead of a panic.
fn print(text: &str) -> ExitCode {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(FAILURE),
    }
}

/// Writes to stderr, ignoring errors: there is nowhere to report them.
fn print_error(text: &str) {
    _ = io::stderr().lock().write_all(text.as_bytes());
}
