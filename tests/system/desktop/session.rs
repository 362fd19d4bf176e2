//! A server, and a new Unix user who has mounted it in a desktop session.

use crate::support::process::{self, ProcessOutput};
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::World;
use crate::support::{is_root, missing_requirement, skip, within};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const TIMEOUT_SECS: u64 = 120;

/// Each desktop has its own user, because its agent acts on all of the user's mounts.
pub struct Desktop {
    pub world: World,
    /// What the first `larder mount` has said about the desktop.
    pub setup_report: String,
    user: String,
    display: String,
    env: TestEnv,
}

impl Desktop {
    /// Starts everything, or returns `None` if the test has to be skipped for lack of `programs`.
    pub fn start(programs: &[&str]) -> Option<Desktop> {
        let programs = [&["Xvfb", "openbox", "xdotool", "dunst"], programs].concat();
        if let Some(reason) = missing_requirement(true, &programs) {
            skip(&reason);
            return None;
        }
        if !is_root() {
            skip("only root can create a user");
            return None;
        }

        // GLib hides mounts below /dev, where the tests usually keep their files.
        let env = TestEnv::in_folder(Path::new("/tmp"));
        let top = env.path("");
        fs::set_permissions(&top, Permissions::from_mode(0o755)).expect("the mode is set");
        env.copy_binary();

        let user = top
            .file_name()
            .expect("it has a name")
            .to_string_lossy()
            .to_lowercase();
        let home = env.path("home").display().to_string();
        process::ok("useradd", &["-M", "-d", &home, &user], TIMEOUT_SECS);
        process::ok("chown", &[&user, &home], TIMEOUT_SECS);
        let mut desktop = Desktop {
            world: World::start_in(TestEnv::new().with_mount(600)),
            setup_report: String::new(),
            user,
            display: String::new(),
            env,
        };

        desktop.display = desktop.sh(include_str!("session.sh"));
        let url = format!("http://{}", desktop.world.proxy.address());
        desktop.sh(&format!(
            "echo {PASSWORD} | larder login --password-stdin {url}"
        ));
        desktop.setup_report = desktop.run(&format!("larder mount {url}")).ok().stderr;
        // This lock shows that the agent is running.
        desktop.wait_for_output("systemd-inhibit --list", "sleep");
        Some(desktop)
    }

    pub fn home(&self) -> PathBuf {
        self.env.path("home")
    }

    /// Runs a script as the user, in the home directory. `$D` is the mounted project.
    pub fn run(&self, script: &str) -> ProcessOutput {
        let home = self.home();
        let bus = format!("unix:path={}/.run/bus", home.display());
        let mut command = Command::new("/usr/bin/setpriv");
        command
            .args([
                "--reuid",
                &self.user,
                "--regid",
                &self.user,
                "--clear-groups",
            ])
            // In a session of their own, background processes outlive the script.
            .args(["setsid", "--wait", "bash", "-ec", script])
            .current_dir(&home)
            .env_clear()
            .env("HOME", &home)
            .env("D", home.join("Larder/home"))
            .env("XDG_RUNTIME_DIR", home.join(".run"))
            .env(
                "PATH",
                format!("{}:/usr/bin:/bin", self.env.path("").display()),
            )
            .envs([
                ("DISPLAY", self.display.as_str()),
                ("DBUS_SESSION_BUS_ADDRESS", &bus),
                ("DBUS_SYSTEM_BUS_ADDRESS", &bus),
                ("LANG", "C.UTF-8"),
                ("GSK_RENDERER", "cairo"),
                ("QT_FONT_DPI", "140"),
                ("GTK_A11Y", "none"),
                ("NO_AT_BRIDGE", "1"),
                ("OMP_THREAD_LIMIT", "1"),
            ]);
        process::run(&mut command, TIMEOUT_SECS)
    }

    /// Like [`Desktop::run`], for a script that must succeed. Returns its trimmed output.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.run(script).ok().stdout.trim().to_owned()
    }

    /// Starts a script in the background.
    pub fn spawn(&self, script: &str) {
        self.sh(&format!("({script}) </dev/null >>session.log 2>&1 &"));
    }

    #[track_caller]
    pub fn wait_until(&self, what: &str, is_done: impl FnMut() -> bool) {
        assert!(
            within(Duration::from_secs(TIMEOUT_SECS), is_done),
            "timed out waiting for {what}"
        );
    }

    /// Repeats a script until its output contains `text`.
    #[track_caller]
    pub fn wait_for_output(&self, script: &str, text: &str) {
        self.wait_until(&format!("{text:?} from `{script}`"), || {
            self.run(script).stdout.contains(text)
        });
    }

    /// Returns a path in the server's own mount of the project.
    pub fn on_server(&self, path: &str) -> PathBuf {
        self.world.server_env.project_root().join(path)
    }

    /// Writes a file on the server, and waits until the device shows it.
    pub fn put(&self, path: &str, content: &[u8]) {
        let file = self.on_server(path);
        fs::create_dir_all(file.parent().expect("it has a parent")).expect("it is created");
        fs::write(file, content).expect("the file is written");
        self.wait_for_output(
            &format!("stat -c '<%s>' $D/'{path}'"),
            &format!("<{}>", content.len()),
        );
    }

    /// Changes an existing file on both sides, to "ours" on the device and "theirs" on the server.
    pub fn cause_conflict(&self, path: &str) {
        self.sh(&format!("larder pause; printf ours >$D/'{path}'"));
        fs::write(self.on_server(path), "theirs").expect("the file is written");
        self.sh("larder resume");
        self.wait_for_output("larder conflicts", path);
    }
}

impl Drop for Desktop {
    fn drop(&mut self) {
        let log = fs::read(self.home().join("session.log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if std::thread::panicking() {
            let picture = format!("/tmp/{}.png", self.user);
            self.run(&format!("convert xwd:Xvfb_screen0 {picture}"));
            eprintln!("{log}\nThe screen is in {picture}");
        }

        // Xvfb removes its socket only if it is asked to exit.
        let script = r#"pkill -U "$0" Xvfb; pidwait -U "$0" Xvfb
            while pkill -KILL -r D,R,S,T -U "$0"; do :; done
            findmnt -rno TARGET | grep "^$1/" | xargs -r umount -l
            userdel -f "$0""#;
        process::run(
            Command::new("sh")
                .args(["-c", script, &self.user])
                .arg(self.home()),
            TIMEOUT_SECS,
        );
        assert!(
            std::thread::panicking() || !log.contains("larder_desktop/"),
            "{log}"
        );
    }
}
