//! Configures, starts and stops the servers under test.
//!
//! Every server listens on loopback and keeps its files under the scratch folder. Each is tuned for
//! speed without giving up any guarantee of its default settings. Dropping the handle of a process
//! terminates the process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::machine::{free_port, wait_until};

/// Timeout for server startup.
pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Grace period after SIGTERM before a process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The password of Larder's `admin` user.
pub const PASSWORD: &str = "larder-bench";
/// The Authorization header for `admin:larder-bench`.
const ADMIN_AUTHORIZATION: &str = "Basic YWRtaW46bGFyZGVyLWJlbmNo";

/// A server implementation to benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    /// Larder. A PUT is durable once acknowledged, every request is authenticated, and every body
    /// is verified against its hash.
    Larder,
    /// dufs, the published crate.
    Dufs,
    /// Apache with mod_dav_fs and the event MPM.
    Apache,
    /// nginx with the dav and dav-ext modules.
    Nginx,
    /// `rclone serve webdav` of a local folder.
    Rclone,
}

/// All servers, Larder first.
pub const ALL: [ServerKind; 5] = [
    ServerKind::Larder,
    ServerKind::Dufs,
    ServerKind::Apache,
    ServerKind::Nginx,
    ServerKind::Rclone,
];

impl ServerKind {
    /// Returns the name used in tables and for `--only`.
    pub fn name(self) -> &'static str {
        match self {
            ServerKind::Larder => "larder",
            ServerKind::Dufs => "dufs",
            ServerKind::Apache => "apache",
            ServerKind::Nginx => "nginx",
            ServerKind::Rclone => "rclone",
        }
    }

    /// Returns the name of the executable.
    pub fn executable(self) -> &'static str {
        if self == ServerKind::Apache {
            "apache2"
        } else {
            self.name()
        }
    }

    /// Configures the server in the folder `dir`, and returns the command that starts it. With
    /// `pem`, a file that holds a certificate and its key, the server uses TLS.
    pub fn command(
        self,
        executable: &Path,
        dir: &Path,
        port: u16,
        pem: Option<&Path>,
    ) -> io::Result<Command> {
        let files = dir.join("files");
        fs::create_dir_all(&files)?;

        let mut command = Command::new(executable);
        let mut tls_flags: &[&str] = &[];
        match self {
            ServerKind::Larder => {
                larder(&mut command, dir, port);
                tls_flags = &["--tls-cert", "--tls-key"];
            }
            ServerKind::Dufs => {
                command.arg(&files).args(["-A", "--log-format", ""]);
                command.args(["-b", "127.0.0.1", "-p", &port.to_string()]);
                tls_flags = &["--tls-cert", "--tls-key"];
            }
            ServerKind::Apache => apache(&mut command, dir, port, pem)?,
            ServerKind::Nginx => nginx(&mut command, dir, port, pem)?,
            ServerKind::Rclone => {
                command.args(["serve", "webdav"]).arg(&files);
                command.args(["--config", "/dev/null"]);
                command.args(["--addr", &format!("127.0.0.1:{port}")]);
                tls_flags = &["--cert", "--key"];
            }
        }

        if let Some(pem) = pem {
            for flag in tls_flags {
                command.arg(flag).arg(pem);
            }
        }
        Ok(command)
    }
}

/// A running process that is terminated on drop.
pub struct Process {
    child: Child,
}

impl Process {
    /// Starts `command` and appends its output to `log`. The kernel terminates the process if the
    /// benchmark dies.
    pub fn start(mut command: Command, log: &Path) -> io::Result<Process> {
        let log = File::options().create(true).append(true).open(log)?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        // SAFETY: the closure makes only async-signal-safe calls and touches only the new process.
        unsafe { command.pre_exec(terminate_with_parent) };
        Ok(Process {
            child: command.spawn()?,
        })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns true if the process has exited.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Suspends the process with SIGSTOP until the returned guard is dropped.
    pub fn suspend(&self) -> io::Result<Suspended<'_>> {
        // SAFETY: the child has not been reaped, so its PID cannot have been reused.
        match unsafe { libc::kill(self.child.id() as i32, libc::SIGSTOP) } {
            0 => Ok(Suspended(self)),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.has_exited() {
            // SAFETY: the child has not been reaped, so its PID cannot have been reused.
            unsafe { libc::kill(self.child.id() as i32, libc::SIGTERM) };
            if !wait_until(STOP_TIMEOUT, || self.has_exited()) {
                let _ = self.child.kill();
                let _ = self.child.wait();
            }
        }
    }
}

/// Guard for a process suspended with SIGSTOP. Resumes the process on drop.
pub struct Suspended<'a>(&'a Process);

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        // SAFETY: the child has not been reaped, so its PID cannot have been reused.
        unsafe { libc::kill(self.0.child.id() as i32, libc::SIGCONT) };
    }
}

/// Makes the kernel send SIGTERM to this process when the benchmark dies, and clears the signal
/// mask inherited from the benchmark.
fn terminate_with_parent() -> io::Result<()> {
    // SAFETY: the set is initialized by sigemptyset before it is read; both calls change only this
    // process.
    let status = unsafe {
        let mut empty_set = std::mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(
            libc::SIG_SETMASK,
            &raw const empty_set,
            std::ptr::null_mut(),
        );
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM)
    };
    if status == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// A running server under test.
pub struct Server {
    /// Which server this is.
    pub kind: ServerKind,
    /// The loopback port that the server listens on.
    pub port: u16,
    /// The prefix of every path: `/dav/home` for Larder, empty for the others.
    pub url_prefix: String,
    /// The value of the Authorization header, if the server requires one.
    pub authorization: Option<String>,
    /// The folder in which the server stores plain files; `None` for Larder.
    pub files: Option<PathBuf>,
    /// The server's main process. Memory is measured for it and its children.
    pub process: Process,
}

impl Server {
    /// Starts `kind` with its state in the folder `dir` and `flags` added to its command line.
    ///
    /// # Errors
    /// Fails if the server cannot be started or does not respond in time. The message includes the
    /// end of its log.
    pub fn start(
        kind: ServerKind,
        executable: &Path,
        dir: &Path,
        flags: &[String],
    ) -> io::Result<Server> {
        let port = free_port()?;
        let mut command = kind.command(executable, dir, port, None)?;
        command.args(flags);
        Server::launch(kind, command, dir, port)?.wait_until_ready(dir)
    }

    /// Runs `command`, which must start a server on `port`, and writes its log to the folder `dir`.
    pub fn launch(kind: ServerKind, command: Command, dir: &Path, port: u16) -> io::Result<Server> {
        let is_larder = kind == ServerKind::Larder;
        Ok(Server {
            kind,
            port,
            url_prefix: if is_larder {
                "/dav/home".into()
            } else {
                String::new()
            },
            authorization: is_larder.then(|| ADMIN_AUTHORIZATION.to_owned()),
            files: (!is_larder).then(|| dir.join("files")),
            process: Process::start(command, &dir.join("log"))?,
        })
    }

    /// Waits until the server responds.
    ///
    /// # Errors
    /// Same as [`Server::start`].
    pub fn wait_until_ready(mut self, dir: &Path) -> io::Result<Server> {
        let mut has_exited = false;
        let is_responding = wait_until(START_TIMEOUT, || {
            has_exited = self.process.has_exited();
            has_exited || self.is_responding()
        });
        if has_exited || !is_responding {
            let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(3).collect();
            return Err(io::Error::other(format!(
                "{} did not start: {}",
                self.kind.name(),
                tail.join(" | ")
            )));
        }
        Ok(self)
    }
}

/// Looks for an executable in `tools`, then on `PATH`, in `/usr/sbin` and in `~/.cargo/bin`.
pub fn find_executable(executable: &str, tools: &Path) -> Option<PathBuf> {
    let local = tools.join(executable);
    if local.is_file() {
        return Some(local);
    }
    let script = format!("PATH=$PATH:/usr/sbin:$HOME/.cargo/bin command -v {executable}");
    let output = Command::new("sh").args(["-c", &script]).output().ok()?;
    let path = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| PathBuf::from(path.trim()))
}

/// Runs a command and returns its stdout.
pub fn output(command: &mut Command) -> io::Result<String> {
    let result = command.output()?;
    let printed = String::from_utf8_lossy(&result.stdout).trim().to_owned();
    if result.status.success() {
        return Ok(printed);
    }
    let args: Vec<_> = command.get_args().collect();
    Err(io::Error::other(format!(
        "{args:?}: {printed} {}",
        String::from_utf8_lossy(&result.stderr).trim()
    )))
}

fn larder(command: &mut Command, dir: &Path, port: u16) {
    command
        .args(["up", "--no-mount", "--data"])
        .arg(dir.join("data"));
    command.args(["--listen", &format!("127.0.0.1:{port}")]);
    command.env("LARDER_ADMIN_PASSWORD", PASSWORD);
}

fn apache(command: &mut Command, dir: &Path, port: u16, pem: Option<&Path>) -> io::Result<()> {
    let modules = "/usr/lib/apache2/modules";
    let dir_text = dir.display();
    let mut text =
        format!("ServerRoot {dir_text}\nServerName localhost\nListen 127.0.0.1:{port}\n");
    for (name, file) in [
        ("mpm_event", "mpm_event"),
        ("authz_core", "authz_core"),
        ("dav", "dav"),
        ("dav_fs", "dav_fs"),
    ] {
        text += &format!("LoadModule {name}_module {modules}/mod_{file}.so\n");
    }
    text += &format!(
        "User www-data\nGroup www-data\nPidFile {dir_text}/pid\nDocumentRoot {dir_text}/files\n\
         DAVLockDB {dir_text}/files/../locks/db\nErrorLog {dir_text}/log\nLogLevel crit\n\
         EnableSendfile On\n\
         KeepAlive On\nMaxKeepAliveRequests 0\nKeepAliveTimeout 600\nTimeout 600\nLimitRequestBody 0\n\
         LimitXMLRequestBody 0\n<Directory />\nDAV On\nRequire all granted\n</Directory>\n"
    );
    if let Some(pem) = pem {
        text += &format!("LoadModule ssl_module {modules}/mod_ssl.so\nSSLEngine on\n");
        text += &format!("SSLCertificateFile {}\n", pem.display());
    }

    let file = dir.join("apache.conf");
    File::create(&file)?.write_all(text.as_bytes())?;
    fs::create_dir_all(dir.join("locks"))?;
    for folder in ["files", "locks"] {
        chown("www-data", &dir.join(folder))?;
    }
    command.arg("-DFOREGROUND").arg("-f").arg(file);
    Ok(())
}

fn nginx(command: &mut Command, dir: &Path, port: u16, pem: Option<&Path>) -> io::Result<()> {
    let dir_text = dir.display();
    let module = "/usr/lib/nginx/modules/ngx_http_dav_ext_module.so";
    let tls = match pem.map(Path::display) {
        Some(pem) => {
            format!(" ssl; ssl_protocols TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem}")
        }
        None => String::new(),
    };
    let text = format!(
        "load_module {module};\ndaemon off;\nuser root;\nworker_processes 2;\npid {dir_text}/pid;\n\
         error_log {dir_text}/log crit;\nevents {{ worker_connections 512; }}\nhttp {{\n access_log off;\n\
         sendfile on;\n tcp_nopush on;\n keepalive_requests 1000000000;\n keepalive_timeout 600s;\n\
         client_max_body_size 0;\n client_body_temp_path {dir_text}/staging;\n server {{\n\
         listen 127.0.0.1:{port}{tls};\n root {dir_text}/files;\n location / {{\n\
         dav_methods PUT DELETE MKCOL COPY MOVE;\n dav_ext_methods PROPFIND OPTIONS;\n }}\n }}\n}}\n"
    );
    let file = dir.join("nginx.conf");
    File::create(&file)?.write_all(text.as_bytes())?;
    command.arg("-c").arg(file).arg("-p").arg(dir);
    command.arg("-e").arg(dir.join("log"));
    Ok(())
}

fn chown(user: &str, path: &Path) -> io::Result<()> {
    if Command::new("chown")
        .arg(user)
        .arg(path)
        .status()?
        .success()
    {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "chown {user} {} failed",
            path.display()
        )))
    }
}
