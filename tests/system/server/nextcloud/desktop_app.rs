//! Tests Nextcloud's real desktop app. It runs without a screen, and is driven through the socket
//! that its file manager extensions use.

use crate::support::http::Client;
use crate::support::process::{self, RunningProcess};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{setting, skip, within};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Asks before it downloads a new folder of more than 1 MB, and polls as often as it can.
const CONFIG: &str = "[General]\nuseNewBigFolderSizeLimit=true\nnewBigFolderSizeLimit=1\n\
                      [Nextcloud]\nremotePollInterval=5000\n";

struct DesktopApp<'a> {
    env: &'a TestEnv,
    origin: String,
    process: RunningProcess,
}

impl<'a> DesktopApp<'a> {
    /// Starts the setup wizard for `server`.
    fn start(program: &str, env: &'a TestEnv, server: &Server) -> Self {
        let config = env.path("app/.config/Nextcloud");
        let mut folders = fs::DirBuilder::new();
        folders.recursive(true).mode(0o700);
        folders.create(&config).expect("the folder is created");
        fs::write(config.join("nextcloud.cfg"), CONFIG).expect("the file is written");

        let command = || {
            let mut command = Command::new(program);
            command.env_clear().envs([
                ("HOME", env.path("app")),
                ("TMPDIR", env.path("app")),
                ("XDG_RUNTIME_DIR", env.path("app")),
            ]);
            // The wizard creates a web view, but logs in through the system's browser.
            command.envs([
                ("LANG", "C.UTF-8"),
                ("QT_QPA_PLATFORM", "offscreen"),
                ("QT_QUICK_BACKEND", "software"),
                ("QTWEBENGINEPROCESS_PATH", "/bin/true"),
                (
                    "QTWEBENGINE_CHROMIUM_FLAGS",
                    "--no-sandbox --no-zygote --disable-gpu",
                ),
            ]);
            command
        };

        // This run only saves the answers for the wizard.
        let origin = format!("http://{}", server.address());
        let mut configure = command();
        configure.args(["--overrideserverurl", &origin, "--overridelocaldir"]);
        process::run(configure.arg(env.path("synced")), TIMEOUT.as_secs());

        let mut app = command();
        app.args(["--logflush", "--logfile"])
            .arg(env.path("app.log"));
        let process = process::start(&mut app);
        Self {
            env,
            origin,
            process,
        }
    }

    fn file(&self, path: &str) -> PathBuf {
        self.env.path("synced").join(path)
    }

    fn log(&self) -> String {
        let bytes = fs::read(self.env.path("app.log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    #[track_caller]
    fn wait_until(&self, what: &str, is_done: impl FnMut() -> bool) {
        assert!(within(TIMEOUT, is_done), "no {what}:\n{}", self.log());
    }

    /// Waits until the app opens a page below `prefix` in the browser, and returns its path.
    #[track_caller]
    fn opened_page(&self, prefix: &str) -> String {
        let start = format!("openUrl() for '{}{prefix}", self.origin);
        self.wait_until(prefix, || self.log().contains(&start));

        let log = self.log();
        let (_, rest) = log.split_once(&start).expect("it is logged");
        let (end, _) = rest.split_once('\'').expect("the URL is quoted");
        format!("{prefix}{end}")
    }

    /// Sends a command about a file, as a file manager does, and returns the lines of the reply.
    fn send(&self, command: &str, path: &str) -> impl Iterator<Item = String> {
        let socket = UnixStream::connect(self.env.path("app/Nextcloud/socket"));
        let mut socket = socket.expect("the app is listening");
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is set");
        writeln!(socket, "{command}:{}", self.file(path).display()).expect("it is sent");
        BufReader::new(socket).lines().map_while(Result::ok)
    }
}

impl Drop for DesktopApp<'_> {
    fn drop(&mut self) {
        self.process.kill();
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn the_desktop_app_logs_in_syncs_offers_to_share_and_asks_about_large_folders() {
    let Some(program) = setting("LARDER_TEST_NEXTCLOUD") else {
        return skip("LARDER_TEST_NEXTCLOUD names no program: run tests/run");
    };
    let env = TestEnv::new();
    let server = env.start();
    let put = |path: &str, content: &[u8]| server.client().ok("PUT", path, &[], content);
    put("/dav/home/letter.txt", b"hello");
    let app = DesktopApp::start(&program, &env, &server);

    let login_page = app.opened_page("/index.php/login/v2/flow/");
    let form = format!("user=admin&password={}&code=", PASSWORD.replace(' ', "+"));
    Client::anonymous(server.address()).ok("POST", &login_page, &[], form.as_bytes());
    app.wait_until("first sync", || {
        app.log().contains("SyncEngine finished without problem")
    });
    assert_eq!(
        fs::read(app.file("home/letter.txt")).ok(),
        Some(b"hello".into())
    );

    let menu = app.send("GET_MENU_ITEMS", "home/letter.txt");
    let menu: String = menu
        .take_while(|line| line != "GET_MENU_ITEMS:END")
        .collect();
    assert!(menu.contains("MENU_ITEM:SHARE::"), "{menu}");

    let _connection = app.send("OPEN_PRIVATE_LINK", "home/letter.txt");
    let page = app.opened_page("/index.php/f/");
    let response = server.client().send("GET", &page, &[], b"");
    let response = response.expect("the server responds");
    assert_eq!(response.header("location"), page.strip_prefix("/index.php"));

    // The app must not see the folder while it is still empty.
    app.process.signal(libc::SIGSTOP);
    server.client().ok("MKCOL", "/dav/home/films", &[], b"");
    put("/dav/home/films/film.mkv", &vec![7; 3 << 20]);
    put("/dav/home/reply.txt", b"thanks");
    app.process.signal(libc::SIGCONT);
    app.wait_until("reply", || app.file("home/reply.txt").exists());
    assert!(!app.file("home/films").exists());

    fs::write(app.file("home/notes.txt"), "mine").expect("the file is written");
    app.wait_until("upload", || {
        let response = server.client().send("GET", "/dav/home/notes.txt", &[], b"");
        response.is_ok_and(|response| response.body == b"mine")
    });

    // With its default of 100 MiB, the app would send two parts, which a tunnel rejects.
    let film = fs::File::create(env.path("film.mkv"));
    film.and_then(|film| film.set_len(150 << 20))
        .expect("the file is written");
    fs::rename(env.path("film.mkv"), app.file("home/film.mkv")).expect("the file is moved");
    app.wait_until("large upload", || {
        let response = server.client().send("HEAD", "/dav/home/film.mkv", &[], b"");
        response.is_ok_and(|response| response.status == 200)
    });
    assert!(app.log().contains("/00003"), "{}", app.log());
}
