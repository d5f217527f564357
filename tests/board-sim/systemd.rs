//! A model of systemd that runs the package's own unit files: their variables, credentials, users,
//! state directories, required mounts, notifications and restarts. It has no sandbox, and no timer fires.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bramble_core::unit_status::STARTING_STATUS;
use rustix::process::{Pid, Signal, kill_process};

use crate::machine::{Disk, PATH};
use crate::unit_file::UnitFile;

const SOCKET: &str = "/run/systemd/private";
/// The services that the model runs, in boot order.
const SERVICES: [&str; 4] = ["bramble", "k3s", "bramble-files", "bramble-volumes"];
const TIMERS: &str = "/etc/systemd/system/timers.target.wants";
const DYNAMIC_USER: u32 = 61_184;
const RESTART_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A job that takes longer counts as hung.
const JOB_TIMEOUT: Duration = Duration::from_secs(120);
/// The output of all services since the boot.
pub const JOURNAL: &str = "/run/journal";

/// A service's `SubState`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Dead,
    Start,
    Running,
    Stop,
    AutoRestart,
}

#[derive(Clone, Default)]
pub struct Service {
    /// The unit file as of the last reload.
    file: Option<UnitFile>,
    pub phase: Phase,
    pid: Option<Pid>,
    /// The variables of the last start.
    pub environment: BTreeMap<String, String>,
    status_text: String,
    exit_status: i32,
    restarts: u32,
    /// The job that is ending the service: `stop` or `restart`.
    ending: Option<&'static str>,
}

impl Service {
    /// Whether the server accepts clients. One that is blocked at startup is `Running` too.
    pub fn is_serving(&self) -> bool {
        self.phase == Phase::Running && !self.status_text.starts_with(STARTING_STATUS)
    }
}

#[derive(Default)]
struct State {
    services: BTreeMap<&'static str, Service>,
    is_halted: bool,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
pub struct Systemd {
    host_name: String,
    state: Mutex<State>,
    changed: Condvar,
    /// The last request that was not a query, until the tracer takes it as a step.
    pub last_job: Mutex<Option<String>>,
}

/// The program `systemctl`, which passes its arguments to the board's first process.
pub fn systemctl(arguments: &[&str]) -> ExitCode {
    let mut stream = UnixStream::connect(SOCKET).unwrap();
    stream.write_all(arguments.join(" ").as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    match serde_json::from_reader::<_, Result<String, String>>(BufReader::new(stream)).unwrap() {
        Ok(output) => print!("{output}"),
        Err(cause) => {
            eprintln!("{cause}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

impl Systemd {
    /// Starts the enabled services.
    pub fn boot(host_name: &str) -> Arc<Systemd> {
        fs::create_dir_all("/run/systemd/system").unwrap();
        let systemd = Arc::new(Systemd { host_name: host_name.into(), ..Systemd::default() });
        let listener = UnixListener::bind(SOCKET).unwrap();
        systemd.spawn(&mut systemd.lock(), move |systemd| systemd.listen(&listener));
        systemd.reload();
        for name in SERVICES.into_iter().filter(|name| wants_link(name).is_symlink()) {
            systemd.start(name);
            if name == "bramble" {
                systemd.wait_while(name, |service| service.phase == Phase::Start);
            }
        }
        systemd
    }

    pub fn shut_down(&self) {
        for name in SERVICES.into_iter().rev() {
            self.stop(name, "stop");
        }
    }

    /// Starts no further process, calls `kill_all`, and waits for the model's threads.
    pub fn halt(&self, kill_all: impl FnOnce()) {
        let mut state = self.lock();
        state.is_halted = true;
        kill_all();
        let threads = std::mem::take(&mut state.threads);
        drop(state);
        self.changed.notify_all();
        // A connection wakes the listener.
        _ = UnixStream::connect(SOCKET);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }

    pub fn service(&self, name: &str) -> Service {
        self.lock().services[name].clone()
    }

    pub fn wait_while(&self, name: &str, condition: impl Fn(&Service) -> bool) {
        let goes_on = |state: &mut State| !state.is_halted && condition(&state.services[name]);
        let (state, wait) =
            self.changed.wait_timeout_while(self.lock(), JOB_TIMEOUT, goes_on).unwrap();
        let phase = state.services[name].phase;
        drop(state);
        assert!(!wait.timed_out(), "{name}.service hangs in the phase {phase:?}");
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn update<T>(&self, name: &'static str, change: impl FnOnce(&mut Service) -> T) -> T {
        let result = change(self.lock().services.entry(name).or_default());
        self.changed.notify_all();
        result
    }

    fn spawn(self: &Arc<Self>, state: &mut State, work: impl FnOnce(Arc<Self>) + Send + 'static) {
        if !state.is_halted {
            let systemd = self.clone();
            state.threads.push(thread::spawn(move || work(systemd)));
        }
    }

    fn listen(self: Arc<Self>, listener: &UnixListener) {
        while let Ok((mut stream, _)) = listener.accept()
            && !self.lock().is_halted
        {
            self.spawn(&mut self.lock(), move |systemd| {
                let mut line = String::new();
                // The caller may have been killed.
                if stream.read_to_string(&mut line).is_ok_and(|length| length > 0) {
                    _ = stream.write_all(&serde_json::to_vec(&systemd.request(&line)).unwrap());
                }
            });
        }
    }

    /// Carries out the arguments of `systemctl`.
    pub fn request(self: &Arc<Self>, line: &str) -> Result<String, String> {
        let words = Vec::from_iter(line.split(' ').filter(|word| !word.starts_with("--")));
        let unit = words.get(1).map_or("", |unit| unit.trim_end_matches(".service"));
        let name = SERVICES.into_iter().find(|name| *name == unit);
        let name = name.filter(|name| self.service(name).file.is_some());
        let is_now = line.contains("--now");
        match (words[0], name) {
            ("show", Some(name)) => return Ok(self.show(name)),
            ("show", None) => return Ok("LoadState=not-found\nSubState=dead\n".into()),
            ("list-jobs", _) => {
                let job = name.and_then(|name| self.service(name).ending);
                return Ok(job.map(|job| format!("1 {unit} {job} running\n")).unwrap_or_default());
            }
            ("reset-failed", _) => return Ok(String::new()),
            ("daemon-reload", _) => self.reload(),
            ("stop", Some(name)) => self.stop(name, "stop"),
            (verb @ ("start" | "restart"), Some(name)) => {
                if verb == "restart" {
                    self.stop(name, "restart");
                }
                self.start(name);
                if !line.contains("--no-block") {
                    self.await_start(name)?;
                }
            }
            ("enable", Some(name)) => {
                fs::create_dir_all(wants_link(name).parent().unwrap()).unwrap();
                _ = symlink(format!("{name}.service"), wants_link(name));
                self.reload();
                if is_now {
                    self.start(name);
                    self.await_start(name)?;
                }
            }
            ("enable", None) if unit.ends_with(".timer") => {
                fs::create_dir_all(TIMERS).unwrap();
                _ = symlink(unit, Path::new(TIMERS).join(unit));
            }
            ("disable", Some(name)) => {
                _ = fs::remove_file(wants_link(name));
                self.reload();
                if is_now {
                    self.stop(name, "stop");
                }
            }
            _ => return Err(format!("The simulated systemd cannot do this: {line}")),
        }
        *self.last_job.lock().unwrap() = Some(format!("systemctl {line}"));
        Ok(String::new())
    }

    fn reload(&self) {
        for name in SERVICES {
            let file = UnitFile::read(name, &self.host_name);
            self.update(name, |service| service.file = file);
        }
    }

    fn show(&self, name: &str) -> String {
        let service = self.service(name);
        let file = service.file.unwrap_or_default();
        let command = file.last("ExecStart");
        let phase = match service.phase {
            Phase::AutoRestart => "auto-restart".into(),
            phase => format!("{phase:?}").to_lowercase(),
        };
        let enabled = if wants_link(name).is_symlink() { "enabled" } else { "disabled" };
        let program = command.split(' ').next().unwrap_or_default();
        let mut lines = vec![
            "LoadState=loaded".to_owned(),
            format!("SubState={phase}"),
            format!("ExecStart={{ path={program} ; argv[]={command} ; ignore_errors=no }}"),
            format!("Environment={}", file.all("Environment").join(" ")),
            format!("StatusText={}", service.status_text),
            format!("Result={}", result(service.exit_status)),
            format!("ExecMainStatus={}", service.exit_status),
            format!("NRestarts={}", service.restarts),
            format!("MainPID={}", Pid::as_raw(service.pid)),
            format!("UnitFileState={enabled}"),
            format!("Wants={}", file.all("Wants").join(" ")),
        ];
        for path in file.all("EnvironmentFile") {
            let optional = if path.starts_with('-') { "yes" } else { "no" };
            let path = path.trim_start_matches('-');
            lines.push(format!("EnvironmentFiles={path} (ignore_errors={optional})"));
        }
        lines.join("\n") + "\n"
    }

    /// Begins a start, unless the service is active or lacks a mount.
    pub fn start(self: &Arc<Self>, name: &'static str) {
        let mut state = self.lock();
        let service = state.services.get_mut(name).unwrap();
        let Some(file) = &service.file else { return };
        if service.phase == Phase::Dead && has_its_mounts(file) {
            service.phase = Phase::Start;
            service.restarts = 0;
            self.spawn(&mut state, move |systemd| systemd.supervise(name));
        }
    }

    fn await_start(&self, name: &str) -> Result<(), String> {
        self.wait_while(name, |service| service.phase == Phase::Start);
        match self.service(name).phase {
            Phase::Running => Ok(()),
            _ => Err(format!("Job for {name}.service failed.")),
        }
    }

    fn stop(&self, name: &'static str, job: &'static str) {
        self.update(name, |service| {
            if service.phase != Phase::Dead {
                service.ending = Some(job);
                service.phase = Phase::Stop;
            }
            if let Some(pid) = service.pid {
                _ = kill_process(pid, Signal::TERM);
            }
        });
        self.wait_while(name, |service| service.ending.is_some());
    }

    /// Runs the service until it is stopped.
    fn supervise(&self, name: &'static str) {
        while let Some(file) = self.service(name).file {
            let exit_status = self.run_once(name, &file).unwrap_or_else(|cause| {
                writeln!(journal(), "{name}.service: {cause}").unwrap();
                1
            });
            self.update(name, |service| {
                service.pid = None;
                service.exit_status = exit_status;
            });
            for line in file.all("ExecStopPost") {
                let variables =
                    BTreeMap::from([("SERVICE_RESULT".into(), result(exit_status).into())]);
                _ = self.launch(name, command(line, &variables)).map(|mut child| child.wait());
            }
            if file.last("Restart") != "always" {
                break;
            }
            self.enter(name, Phase::AutoRestart);
            let goes_on =
                |state: &mut State| !state.is_halted && state.services[name].ending.is_none();
            let delay =
                self.changed.wait_timeout_while(self.lock(), RESTART_DELAY, goes_on).unwrap().1;
            if !delay.timed_out() {
                break;
            }
            self.update(name, |service| service.restarts += 1);
            self.enter(name, Phase::Start);
        }
        self.update(name, |service| {
            service.phase = Phase::Dead;
            service.ending = None;
        });
    }

    fn enter(&self, name: &'static str, phase: Phase) {
        self.update(name, |service| {
            if service.ending.is_none() {
                service.phase = phase;
            }
        });
    }

    /// Spawns `command`, unless the power is off.
    fn launch(&self, name: &str, mut command: Command) -> Result<Child, String> {
        let state = self.lock();
        if state.is_halted {
            return Err(format!("{name} is halted"));
        }
        command.spawn().map_err(|error| format!("cannot run {command:?}: {error}"))
    }

    /// Runs the service's main process, and returns its exit status.
    fn run_once(&self, name: &'static str, file: &UnitFile) -> Result<i32, String> {
        let user = if file.last("DynamicUser") == "yes" { user_id(name) } else { 0 };
        let mut variables = file.environment()?;
        variables.insert("CREDENTIALS_DIRECTORY".into(), load_credentials(name, file, user)?);
        for dir in file.words("StateDirectory") {
            prepare_state_directory(&dir, user)?;
        }
        for line in file.all("ExecStartPre") {
            let status = self.launch(name, command(line, &variables))?.wait().unwrap();
            if !status.success() && !line.starts_with('-') {
                return Err(format!("{line} has failed"));
            }
        }
        let socket_path = format!("/run/systemd/notify-{name}");
        _ = fs::remove_file(&socket_path);
        let socket = UnixDatagram::bind(&socket_path).unwrap();
        socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        fs::set_permissions(&socket_path, Permissions::from_mode(0o777)).unwrap();
        variables.insert("NOTIFY_SOCKET".into(), socket_path);
        let mut main = command(file.last("ExecStart"), &variables);
        main.uid(user).gid(user);
        let mut child = self.launch(name, main)?;
        self.update(name, |service| {
            service.pid = Some(Pid::from_child(&child));
            service.environment = variables;
            service.status_text.clear();
            if service.ending.is_some() {
                child.kill().unwrap();
            }
        });
        let mut buffer = [0; 4096];
        loop {
            let length = socket.recv(&mut buffer).unwrap_or(0);
            for line in String::from_utf8_lossy(&buffer[..length]).lines().rev() {
                if line == "READY=1" {
                    self.enter(name, Phase::Running);
                } else if let Some(text) = line.strip_prefix("STATUS=") {
                    self.update(name, |service| service.status_text = text.into());
                }
            }
            if let (0, Some(status)) = (length, child.try_wait().unwrap()) {
                return Ok(status.code().unwrap_or(0));
            }
        }
    }
}

fn wants_link(name: &str) -> std::path::PathBuf {
    format!("/etc/systemd/system/multi-user.target.wants/{name}.service").into()
}

fn result(exit_status: i32) -> &'static str {
    if exit_status == 0 { "success" } else { "exit-code" }
}

fn journal() -> File {
    File::options().create(true).append(true).open(JOURNAL).unwrap()
}

/// The command of an `Exec` directive.
fn command(line: &str, variables: &BTreeMap<String, String>) -> Command {
    let expand = |word: &String| {
        let name = word.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
        name.and_then(|name| variables.get(name)).unwrap_or(word).clone()
    };
    let words = shlex::split(line.trim_start_matches('-')).unwrap();
    let mut command = Command::new(&words[0]);
    command.args(words[1..].iter().map(expand)).env_clear().env("PATH", PATH).envs(variables);
    command.current_dir("/").stdin(Stdio::null()).stdout(journal()).stderr(journal());
    command
}

fn has_its_mounts(file: &UnitFile) -> bool {
    let device = |path: &str| fs::metadata(path).unwrap().dev();
    let is_mounted = |disk: Disk| disk == Disk::Card || device(disk.mount_point()) != device("/");
    file.words("RequiresMountsFor").iter().all(|path| is_mounted(Disk::holding(Path::new(path))))
}

/// A fixed user with the service's name takes the place of a dynamic one.
fn user_id(name: &str) -> u32 {
    let users = fs::read_to_string("/etc/passwd").unwrap();
    let fields = users.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    fields.map_or(DYNAMIC_USER, |fields| fields.split(':').nth(1).unwrap().parse().unwrap())
}

/// Returns the directory of the credentials.
fn load_credentials(name: &str, file: &UnitFile, user: u32) -> Result<String, String> {
    let dir = format!("/run/credentials/{name}.service");
    _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).unwrap();
    for (id, source) in file.all("LoadCredential").iter().filter_map(|text| text.split_once(':')) {
        let prefix = format!("{id}:");
        let default = file.all("SetCredential").iter().find_map(|text| text.strip_prefix(&prefix));
        let contents = fs::read(source).ok().or(default.map(|text| text.into()));
        let path = format!("{dir}/{id}");
        fs::write(&path, contents.ok_or(format!("cannot read the credential {source}"))?).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
        chown(&path, Some(user), None).unwrap();
    }
    Ok(dir)
}

/// Does what systemd.exec(5) describes for a dynamic user. Without a sandbox, that user must be able
/// to pass through `/var/lib/private`.
fn prepare_state_directory(name: &str, user: u32) -> Result<(), String> {
    let public = Path::new("/var/lib").join(name);
    if user == 0 {
        return fs::create_dir_all(public).map_err(|error| error.to_string());
    }
    let private = Path::new("/var/lib/private").join(name);
    fs::create_dir_all("/var/lib/private").unwrap();
    fs::set_permissions("/var/lib/private", Permissions::from_mode(0o711)).unwrap();
    if public.is_dir() && !public.is_symlink() {
        if private.exists() {
            return Err(format!("both {public:?} and {private:?} exist"));
        }
        fs::rename(&public, &private).unwrap();
    }
    fs::create_dir_all(&private).unwrap();
    fs::set_permissions(&private, Permissions::from_mode(0o700)).unwrap();
    _ = symlink(Path::new("private").join(name), &public);
    if private.metadata().unwrap().uid() != user {
        let mut chown = Command::new("/usr/bin/chown");
        // Only a power cut makes it fail.
        chown.args(["-R", &format!("{user}:{user}")]).arg(&private).status().unwrap();
    }
    Ok(())
}
