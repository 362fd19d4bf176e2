//! Runs Caddy, nginx, Samba and gocryptfs with the configurations in the guide. Only names, paths
//! and ports are replaced.

use crate::support::process::{self, ProcessOutput, RunningProcess, ok};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::watchdog::Watchdog;
use crate::support::world::push;
use crate::support::{
    eventually, find_program, free_port, is_root, missing_requirement, scaled, setting, skip,
};
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

/// Timeout in seconds for a command, and for a mount.
const TIMEOUT_SECS: u64 = 300;
/// A Python program that prints the messages of the WebSocket at the given URL.
const LISTENER: &str = "
import asyncio, sys, websockets
async def main():
    async with websockets.connect(sys.argv[1]) as socket:
        print('connected')
        async for message in socket: print(message)
asyncio.run(main())";

/// Returns the first code block that contains `marker` on a page of the guide.
fn recipe(page: &str, marker: &str) -> String {
    let page = fs::read_to_string(format!("{}/docs/guide/{page}", env!("CARGO_MANIFEST_DIR")))
        .expect(page);
    let block = page
        .split("```")
        .skip(1)
        .step_by(2)
        .find(|block| block.contains(marker))
        .expect(marker);
    block
        .split_once('\n')
        .expect("the first line names the language")
        .1
        .to_owned()
}

/// Returns the directory of `env`, with a trailing slash.
fn folder(env: &TestEnv) -> String {
    env.path("").display().to_string()
}

/// Returns a command that runs `script` in the directory of `env`, and stops at the first failure.
fn shell(env: &TestEnv, script: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-ec", script])
        .current_dir(env.path(""))
        .env("HOME", env.path("home"));
    command
}

/// Runs `script` like [`shell`], and returns its output. Panics unless it succeeds.
#[track_caller]
fn sh(env: &TestEnv, script: &str) -> String {
    process::run(&mut shell(env, script), TIMEOUT_SECS)
        .ok()
        .stdout
}

/// Another project's server. Dropping it kills the server and its workers.
struct Daemon(RunningProcess);

impl Daemon {
    /// Starts `program` in the directory of `env`, and waits until it listens on `port`.
    fn start(env: &TestEnv, program: &str, arguments: &str, port: u16) -> Daemon {
        let path = find_program(program).expect(program);
        let running = process::start(&mut shell(
            env,
            &format!("exec {} {arguments}", path.display()),
        ));
        assert!(
            eventually(|| TcpStream::connect(("127.0.0.1", port)).is_ok()),
            "{}",
            running.finish(0)
        );
        Daemon(running)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.0.kill();
    }
}

#[test]
fn caddy_forwards_everything() {
    check_proxy(
        "caddy",
        "run --adapter caddyfile --config proxy.conf",
        |_, port, base| {
            let local =
                format!("localhost:{port} {{\nbind 127.0.0.1\ntls fullchain.pem privkey.pem");
            let mut site =
                recipe("reverse-proxy.md", "reverse_proxy").replace("drive.example {", &local);
            if !base.is_empty() {
                site = site.replace("reverse_proxy", &format!("reverse_proxy {base}/*"));
            }
            format!("{{\nadmin off\nauto_https disable_redirects\n}}\n{site}")
        },
    );
}

#[test]
fn nginx_forwards_everything() {
    check_proxy(
        "nginx",
        "-e stderr -p \"$PWD\" -c proxy.conf",
        |folder, port, base| {
            let site = recipe("reverse-proxy.md", "proxy_pass")
                .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
                // Not every machine has IPv6.
                .replace("[::]:443", &format!("127.0.0.2:{port}"))
                .replace("/etc/letsencrypt/live/drive.example/", folder)
                .replace("location /", &format!("location {base}/"));
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
            let paths = paths.map(|name| format!("{name}_temp_path temp;")).concat();
            format!(
                "daemon off; pid nginx.pid; events {{}} http {{ access_log off; {paths}\n{site} }}"
            )
        },
    );
}

/// Uses a server through a proxy, both at the root and below a path. `configure` receives the
/// folder of the certificate, the proxy's port and the path, and returns the contents of
/// `proxy.conf`.
fn check_proxy(program: &str, arguments: &str, configure: impl Fn(&str, u16, &str) -> String) {
    if let Some(reason) = missing_requirement(false, &[program, "curl", "openssl", "python3"]) {
        return skip(&reason);
    }
    for base in ["", "/drive"] {
        let port = free_port();
        let origin = format!("https://localhost:{port}");
        let url = format!("{origin}{base}");
        let settings =
            recipe("reverse-proxy.md", "trusted-proxy").replace("https://drive.example", &url);
        let env = TestEnv::new().with_config(&settings);
        let server = env.start();
        create_certificate(&env);
        let config = configure(&folder(&env), port, base);
        let config = config.replace("127.0.0.1:4918", &server.address().to_string());
        fs::write(env.path("proxy.conf"), config).expect("the file is written");
        let proxy = Daemon::start(&env, program, arguments, port);
        check_transfers(&env, &url);
        check_logins(&env, &origin, &url);
        check_websocket(&env, &url);
        drop(proxy);
        server.stop();
        env.assert_no_panic();
    }
}

/// Writes `fullchain.pem` and `privkey.pem` for `localhost`.
fn create_certificate(env: &TestEnv) {
    sh(
        env,
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
         -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE \
         -keyout privkey.pem -out fullchain.pem",
    );
}

/// A server with a self-signed certificate, and Caddy as a tunnel with another certificate.
struct TunneledServer {
    tunnel: Daemon,
    server: LineProcess,
    env: TestEnv,
    port: u16,
    public_url: String,
}

impl TunneledServer {
    /// Starts a server whose tunnel accepts requests of up to 10 MB.
    fn start(ip: &str) -> Option<Self> {
        Self::with_limits(ip, "10MB", "100s")
    }

    /// Like Cloudflare, the tunnel answers 524 if the server has not responded after `timeout`, and
    /// closes connections that stay silent for that long.
    fn with_limits(ip: &str, max_size: &str, timeout: &str) -> Option<Self> {
        if let Some(reason) = missing_requirement(true, &["caddy", "openssl", "fusermount3"]) {
            skip(&reason);
            return None;
        }
        let [port, tunnel_port] = [(); 2].map(|()| free_port());
        let public_url = format!("https://localhost:{tunnel_port}");
        let settings = recipe("reverse-proxy.md", "tunnel = true")
            .replace("https://nas.tail1234.ts.net", &public_url)
            .replace("0.0.0.0", &format!("{ip}:{port}"));
        let env = TestEnv::new().with_config(&settings);
        let arguments = ["--json", "up", "--no-mount", "--tls-self-signed"];
        let server = LineProcess::start(&mut env.command(&arguments));
        server.line(TIMEOUT_SECS);

        create_certificate(&env);
        let config = format!(
            "{{\nadmin off\nauto_https disable_redirects\n}}\n\
             localhost:{tunnel_port} {{\nbind 127.0.0.1\ntls fullchain.pem privkey.pem\n\
             request_body {{\nmax_size {max_size}\n}}\n\
             log {{\noutput file access.log\n}}\n\
             handle_errors {{\n@late expression {{err.status_code}} == 504\n\
             respond @late \"A timeout occurred\" 524\n\
             respond {{err.status_code}}\n}}\n\
             reverse_proxy https://127.0.0.1:{port} {{\n\
             transport http {{\ntls_insecure_skip_verify\n\
             response_header_timeout {timeout}\nread_timeout {timeout}\n}}\n}}\n}}\n"
        );
        fs::write(env.path("proxy.conf"), config).expect("the file is written");
        let arguments = "run --adapter caddyfile --config proxy.conf";
        Some(Self {
            tunnel: Daemon::start(&env, "caddy", arguments, tunnel_port),
            server,
            env,
            port,
            public_url,
        })
    }

    /// Returns how often the tunnel's log of finished requests contains `text`.
    fn count_in_log(&self, text: &str) -> usize {
        let log = fs::read_to_string(self.env.path("access.log")).unwrap_or_default();
        log.matches(text).count()
    }

    /// Logs in a laptop for which the tunnel's certificate is that of a public authority.
    fn log_in(&self, url: &str, options: &[&str]) -> TestEnv {
        let authorities = format!("{}fullchain.pem", folder(&self.env));
        let laptop = TestEnv::new()
            .with_mount(TIMEOUT_SECS)
            .with_env_var("SSL_CERT_FILE", authorities.leak());
        let mut login = laptop.command(&["login", url, "--user", "admin", "--password-stdin"]);
        process::start(login.args(options))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
            .ok();
        laptop
    }
}

/// Sends a new file, and returns the URL that the laptop has used.
fn send_file(laptop: &TestEnv, name: &str) -> String {
    fs::write(laptop.project_root().join(name), name).expect("the file is written");
    push(laptop);
    let status = laptop.json(&["status"], TIMEOUT_SECS);
    status["server"]["url"]
        .as_str()
        .expect("there is a URL")
        .to_owned()
}

#[test]
fn a_laptop_that_logged_in_at_home_uses_the_tunnel_outside() {
    let Some(server) = TunneledServer::start("127.0.0.1") else {
        return;
    };
    let address = ([127, 0, 0, 1], server.port).into();
    let at_home = Proxy::start(address);
    let home_url = format!("https://{}", at_home.address());
    let status = server.env.json(&["status"], TIMEOUT_SECS);
    let fingerprint = status["fingerprint"].as_str().expect("the server uses TLS");
    let laptop = server.log_in(&home_url, &["--fingerprint", fingerprint]);
    let mounted = laptop
        .mount_project(&format!("{home_url}/"))
        .expect("it mounts");
    assert_eq!(send_file(&laptop, "home"), home_url);

    at_home.redirect(None);
    assert_eq!(send_file(&laptop, "train"), server.public_url);
    let file = laptop.project_root().join("train").display().to_string();
    let sending = LineProcess::start(&mut laptop.command(&["send", &file, "--server", &home_url]));
    while !sending.line(TIMEOUT_SECS).contains(&server.public_url) {}
    drop(sending);

    at_home.redirect(Some(address));
    drop(server.tunnel);
    assert_eq!(send_file(&laptop, "back"), home_url);
    mounted.stop();
}

#[test]
fn a_laptop_that_logged_in_through_the_tunnel_reaches_the_server_directly_at_home() {
    let Some(server) = TunneledServer::start("0.0.0.0") else {
        return;
    };
    let interfaces = sh(&server.env, "hostname -I");
    if !interfaces.contains('.') {
        return skip("this machine has no IPv4 network");
    }
    let laptop = server.log_in(&server.public_url, &[]);
    let mounted = laptop
        .mount_project(&format!("{}/", server.public_url))
        .expect("it mounts");

    drop(server.tunnel);
    let url = send_file(&laptop, "home");
    assert!(url.ends_with(&format!(":{}", server.port)), "{url}");
    mounted.stop();
}

#[test]
fn every_client_that_uploads_in_parts_passes_a_tunnels_size_limit() {
    let Some(server) = TunneledServer::start("127.0.0.1") else {
        return;
    };
    let url = &server.public_url;
    let laptop = server.log_in(url, &[]);
    // The tunnel takes 10 MB, a tenth of what Cloudflare allows. Each client gets its own content,
    // which the server does not have yet.
    let create = |path: &str| sh(&laptop, &format!("head -c 25M /dev/urandom >{path}"));
    let check = |local: &str, remote: &str| {
        let local = laptop.path(local).display().to_string();
        let download = format!("-f -u 'admin:{PASSWORD}' {url}/dav/home/{remote} | cmp - {local}");
        curl(&server.env, &download);
    };

    create("copied");
    let copied = laptop.path("copied").display().to_string();
    laptop
        .run(&["copy", &copied, "home/", "--server", url], TIMEOUT_SECS)
        .ok();
    check("copied", "copied");
    let in_one_piece = format!(
        "-u 'admin:{PASSWORD}' -o /dev/null -w '%{{http_code}}' -T {copied} {url}/dav/home/x || true"
    );
    assert_ne!(curl(&server.env, &in_one_piece), "201");

    sh(&laptop, "mkdir synced");
    create("synced/film");
    let synced = laptop.path("synced").display().to_string();
    laptop
        .run(
            &["sync", &synced, "home/synced", "--server", url],
            TIMEOUT_SECS,
        )
        .ok();
    check("synced/film", "synced/film");

    create("mounted");
    let mounted = laptop.mount_project(&format!("{url}/")).expect("it mounts");
    fs::copy(
        laptop.path("mounted"),
        laptop.project_root().join("mounted"),
    )
    .expect("it is copied");
    push(&laptop);
    mounted.stop();
    check("mounted", "mounted");

    if let Some(rclone) = setting("LARDER_TEST_RCLONE") {
        create("chunked");
        let remote = format!(
            "--webdav-vendor nextcloud --webdav-nextcloud-chunk-size 8M --webdav-user admin \
             --webdav-pass \"$({rclone} obscure '{PASSWORD}')\" \
             --webdav-url {url}/remote.php/dav/files/admin --no-check-certificate"
        );
        sh(
            &laptop,
            &format!("{rclone} copy chunked :webdav:home {remote}"),
        );
        check("chunked", "chunked");
    }
}

#[test]
fn transfers_continue_after_a_tunnels_timeout() {
    let Some(server) = TunneledServer::with_limits("127.0.0.1", "10MB", "5s") else {
        return;
    };
    let url = &server.public_url;
    let laptop = server.log_in(url, &[]);
    let mounted = laptop.mount_project(&format!("{url}/")).expect("it mounts");
    let dav = format!("-f -u 'admin:{PASSWORD}' {url}/dav/home");
    sh(&laptop, "head -c 25M /dev/urandom >film");
    let film = laptop.path("film").display().to_string();

    // The limit keeps the copy running until the server stops responding.
    let limit = |rate| server.env.run(&["limit", "--up", rate], TIMEOUT_SECS).ok();
    limit("1MiB/s");
    let copying = process::start(&mut laptop.command(&["copy", &film, "home/", "--server", url]));
    let is_copying = || server.count_in_log("/chunks") > 0;
    assert!(eventually(is_copying));
    process::freeze(server.server.id());
    fs::write(laptop.project_root().join("letter"), "late").expect("the file is written");
    assert!(eventually(|| server.count_in_log(r#""status":524"#) >= 2));
    process::signal(server.server.id(), libc::SIGCONT);
    limit("off");

    copying.finish(TIMEOUT_SECS).ok();
    push(&laptop);
    curl(&server.env, &format!("{dav}/film | cmp - {film}"));
    assert_eq!(curl(&server.env, &format!("{dav}/letter")), "late");
    curl(&server.env, &format!("{dav}/news -T proxy.conf"));
    let names = || sh(&laptop, &format!("ls {}", laptop.project_root().display()));
    assert!(
        eventually(|| names() == "film\nletter\nnews\n"),
        "{}",
        names()
    );
    mounted.stop();
}

#[test]
#[ignore = "needs Debian 13's client; tests/run runs it"]
fn nextclouds_client_passes_cloudflares_size_limit() {
    let Some(program) = setting("LARDER_TEST_NEXTCLOUDCMD") else {
        return skip("LARDER_TEST_NEXTCLOUDCMD names no program: run tests/run");
    };
    let Some(server) = TunneledServer::with_limits("127.0.0.1", "100MB", "100s") else {
        return;
    };
    let url = &server.public_url;
    let limit = recipe("reverse-proxy.md", "OWNCLOUD_CHUNK_SIZE");
    let (limit, _) = limit
        .split_once("nextcloudcmd")
        .expect("the recipe runs the client");
    let sync = format!(
        "QT_QPA_PLATFORM=offscreen HOME=$PWD {limit} {program} --silent --non-interactive --trust \
         --exclude /dev/null -u admin -p '{PASSWORD}' synced {url}"
    );

    // On a fast line, the client would grow its parts beyond the limit.
    sh(&server.env, &format!("mkdir synced && {sync}"));
    sh(
        &server.env,
        &format!("head -c 300M /dev/urandom >synced/home/film && {sync}"),
    );
    let download = format!("-f -u 'admin:{PASSWORD}' {url}/dav/home/film | cmp - synced/home/film");
    curl(&server.env, &download);
}

#[test]
fn doctor_checks_the_public_url() {
    let Some(server) = TunneledServer::start("127.0.0.1") else {
        return;
    };
    let authorities = server.env.path("fullchain.pem");
    let check = |is_trusted: bool| {
        let mut doctor = server.env.command(&["doctor"]);
        if is_trusted {
            doctor.env("SSL_CERT_FILE", &authorities);
        }
        let output = process::start(&mut doctor).finish(TIMEOUT_SECS).stdout;
        let line = output.lines().find(|line| line.contains("public url"));
        line.expect("the URL is checked").to_owned()
    };

    assert!(check(true).starts_with("ok"), "{}", check(true));
    assert!(check(false).contains("does not trust"), "{}", check(false));
    drop(server.tunnel);
    assert!(check(true).starts_with("FAIL"), "{}", check(true));
}

/// Runs curl from an address that is not the proxy's, and returns its output.
#[track_caller]
fn curl(env: &TestEnv, arguments: &str) -> String {
    sh(
        env,
        &format!(
            "curl -sS4 --noproxy '*' --interface 127.0.0.7 --cacert fullchain.pem {arguments}"
        ),
    )
}

/// Uploads a large file and moves it, then downloads it through a link and as a device.
fn check_transfers(env: &TestEnv, url: &str) {
    // By default, nginx accepts 1 MiB.
    let size_mib = scaled(4);
    sh(env, &format!("head -c {size_mib}M /dev/urandom >large"));
    let admin = format!("-f -u 'admin:{PASSWORD}'");
    let odd_name = format!("{url}/dav/home/50%25%20%3F%23+%C3%A4");
    curl(env, &format!("{admin} -T large {odd_name}"));
    curl(
        env,
        &format!("{admin} -X MOVE -H 'Destination: {url}/dav/home/moved' {odd_name}"),
    );
    // macOS uploads without announcing a length.
    curl(
        env,
        &format!("{admin} --http1.1 -T - {url}/dav/home/streamed <large"),
    );

    let created = env.json(&["share", "add", "home/moved"], TIMEOUT_SECS);
    let link = created["link"].as_str().expect("there is a link");
    assert!(link.starts_with(&format!("{url}/s/")), "{link}");
    curl(
        env,
        &format!("-f {}/moved | cmp - large", link.trim_end_matches('/')),
    );

    let device = TestEnv::new();
    let ca = env.path("fullchain.pem").display().to_string();
    let mut login = device.command(&["login", url, "--ca", &ca, "--password-stdin"]);
    process::start(&mut login)
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    device
        .run(
            &["copy", "home/streamed", &folder(env), "--server", url],
            TIMEOUT_SECS,
        )
        .ok();
    sh(env, "cmp streamed large");
}

/// Logs in like a browser, with forged headers, and checks that the server knows the real client.
fn check_logins(env: &TestEnv, origin: &str, url: &str) {
    let forged = "-H 'X-Forwarded-For: 192.0.2.1' -H 'X-Forwarded-Host: evil.example'";
    let headers = format!("{forged} -H 'Origin: {origin}' -H 'Content-Type: application/json'");
    let body = serde_json::json!({"user": "admin", "password": PASSWORD});
    let response = curl(
        env,
        &format!("-fi {headers} -d '{body}' {url}/api/auth/login"),
    );
    assert!(response.contains("; Secure"), "{response}");
    let audit = env.run(&["admin", "audit"], TIMEOUT_SECS).ok();
    let is_recorded = |line: &str| line.contains("logged-in") && line.contains("127.0.0.7");
    assert!(audit.stdout.lines().any(is_recorded), "{audit}");
    // Local processes may read the metrics, but the clients of a local proxy may not.
    assert_eq!(
        curl(
            env,
            &format!("-o /dev/null -w '%{{http_code}}' {url}/metrics")
        ),
        "401"
    );
}

fn check_websocket(env: &TestEnv, url: &str) {
    let created = env.json(&["access", "add", "--scope", "write"], TIMEOUT_SECS);
    let token = created["token"].as_str().expect("there is a token");
    let socket =
        url.replace("https://", &format!("wss://admin:{token}@")) + "/api/projects/home/ws";
    let mut python = Command::new("/usr/bin/python3");
    python
        .args(["-uc", LISTENER, &socket])
        .env("SSL_CERT_FILE", env.path("fullchain.pem"));
    let events = LineProcess::start(&mut python);
    assert_eq!(events.line(60), "connected");
    curl(
        env,
        &format!("-f -u admin:{token} -X MKCOL {url}/dav/home/announced"),
    );
    assert!(
        eventually(|| events.line(60).contains("announced")),
        "the event does not arrive"
    );
}

#[test]
fn samba_shares_the_mount_of_a_service() {
    let missing = missing_requirement(true, &["smbd", "smbclient", "pdbedit", "setpriv"]);
    if let Some(reason) = missing.or_else(|| (!is_root()).then(|| "Samba needs root".into())) {
        return skip(&reason);
    }
    // The server's group `nogroup` stands for `larder`, and its member `nobody` for a person.
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let folder = folder(&env);
    let [http_port, port] = [free_port(), free_port()];
    env.copy_binary();
    sh(
        &env,
        "chmod 755 .; install -dm 700 -o 65533 -g nogroup data; head -c 3M /dev/urandom >scan",
    );
    let up = format!(
        "HOME=/ LARDER_ADMIN_PASSWORD='{PASSWORD}' exec setpriv --reuid 65533 --regid nogroup --clear-groups \
         ./larder up --no-mount --data data --listen 127.0.0.1:{http_port}"
    );
    let server = LineProcess::start(&mut shell(&env, &up));
    while !server.line(60).starts_with("Ready") {}

    let paths = [
        "private dir",
        "lock dir",
        "state directory",
        "cache directory",
        "pid directory",
        "ncalrpc dir",
    ];
    let paths = paths
        .map(|name| format!("{name} = {folder}samba\n"))
        .concat();
    let share = recipe("samba.md", "[larder]").replace("@larder", "@nogroup");
    let share = share.replace("/mnt/larder", &format!("{folder}mount"));
    let listen = format!("smb ports = {port}\ninterfaces = 127.0.0.1\nbind interfaces only = yes");
    fs::write(
        env.path("smb.conf"),
        format!("[global]\n{listen}\n{paths}{share}"),
    )
    .expect("the file is written");
    sh(
        &env,
        "mkdir -m 755 samba; printf 'secret\\nsecret\\n' | pdbedit -s smb.conf -a -t -u nobody",
    );
    let arguments = format!("-F --no-process-group -s {folder}smb.conf -l {folder}samba");
    let _samba = Daemon::start(&env, "smbd", &arguments, port);
    let smb = |command: &str| -> ProcessOutput {
        let script = format!(
            "smbclient -s smb.conf -p {port} -U nobody%secret //127.0.0.1/larder -c '{command}'"
        );
        process::run(&mut shell(&env, &script), TIMEOUT_SECS)
    };
    let rejected = smb("ls");
    assert!(
        rejected.stdout.contains("NT_STATUS_ACCESS_DENIED"),
        "the empty folder is shared: {rejected}"
    );

    sh(&env, "./larder mount \"$PWD/data\" mount --daemon");
    let dav = format!(
        "curl -sSf --noproxy '*' -u 'admin:{PASSWORD}' http://127.0.0.1:{http_port}/dav/home"
    );
    smb("mkdir scans; put scan scans/new; rename scans/new scans/1.pdf; scopy scans/1.pdf scans/2.pdf").ok();
    sh(&env, &format!("{dav}/scans/2.pdf | cmp - scan"));
    let stored = fs::metadata(env.mount_point().join("scans/1.pdf")).expect("the file exists");
    assert_eq!(
        stored.permissions().mode() & 0o777,
        0o664,
        "other members can change the file"
    );

    sh(&env, &format!("{dav}/letter -T smb.conf"));
    smb("get LETTER received; put scan letter; deltree scans").ok();
    sh(
        &env,
        &format!("cmp received smb.conf; {dav}/letter | cmp - scan; test ! -e mount/scans"),
    );
    env.run(&["restore", "/letter", "--version", "1"], TIMEOUT_SECS)
        .ok();
    sh(&env, "cmp mount/letter smb.conf");
}

#[test]
fn gocryptfs_hides_a_folder_from_the_server() {
    if let Some(reason) = missing_requirement(true, &["fusermount3", "gocryptfs"]) {
        return skip(&reason);
    }
    let [env, laptop, desktop] = [(); 3].map(|()| TestEnv::new().with_mount(TIMEOUT_SECS));
    let server = env.start();
    let follow = |device: &TestEnv, marker: &str| {
        let mut command = shell(device, &recipe("encryption.md", marker));
        process::start(&mut command)
            .feed(b"password\n")
            .finish(TIMEOUT_SECS)
            .ok();
    };
    // Long names and the removal of a folder take several steps in gocryptfs.
    let write = "mkdir secrets gone; rmdir gone; seq -f 'secret %g' 50000 >new; mv new secrets/$(printf %0250d 1)";
    let read =
        "seq -f 'secret %g' 50000 | cmp - secrets/$(printf %0250d 1); test \"$(ls)\" = secrets";
    for (device, work) in [(&laptop, write), (&desktop, read)] {
        device.log_in(server.address());
        let mounted = device
            .mount_home(server.address())
            .expect("the project is mounted");
        sh(device, "mkdir ~/Larder ~/Vault");
        symlink(device.project_root(), device.path("home/Larder/home"))
            .expect("the link is created");
        let _vault = Watchdog::start(&device.path("home/Vault"), TIMEOUT_SECS);
        if work == write {
            follow(device, "gocryptfs -init");
        }
        follow(device, "gocryptfs -sharedstorage");
        sh(
            device,
            &format!("cd ~/Vault; {work}; cd; fusermount3 -u ~/Vault"),
        );
        device
            .run(
                &[
                    "push",
                    &device.project_root().display().to_string(),
                    "--wait",
                ],
                TIMEOUT_SECS,
            )
            .ok();
        mounted.stop();
        device.assert_no_panic();
    }
    let stored = ok(
        "tar",
        &["-cC", &folder(&env), "mount/home/Vault"],
        TIMEOUT_SECS,
    )
    .stdout;
    assert!(stored.contains("gocryptfs.longname") && !stored.contains("secret"));
    server.stop();
}
