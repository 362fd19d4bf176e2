//! Tests a server behind a trusted proxy, with attackers who guess passwords through it.

use crate::support::http::Client;
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::{eventually, process};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sends a request as `user`, as if a proxy had received it from the address `client_ip`. Returns
/// the status.
fn status(address: SocketAddr, user: &str, password: &str, client_ip: &str) -> u16 {
    let mut client = Client::new(address, user, password);
    let headers = [("Depth", "0"), ("X-Forwarded-For", client_ip)];
    client
        .send("PROPFIND", "/dav/home/", &headers, b"")
        .expect("the server responds")
        .status
}

/// Guesses passwords for `user` until rate limited. Returns how many guesses were checked.
fn guess(address: SocketAddr, user: &str, client_ip: &str) -> usize {
    // Never repeat a guess: a password already sent from the same address would not count.
    static GUESSES: AtomicUsize = AtomicUsize::new(0);
    let next = || format!("guess {}", GUESSES.fetch_add(1, Ordering::Relaxed));
    let tries = (0..100).map(|_| status(address, user, &next(), client_ip));
    tries.take_while(|status| *status != 429).count()
}

#[test]
fn attacker_behind_a_proxy_does_not_lock_others_out() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.0/8,::1"]);
    let server = env.start();
    let address = server.address();
    assert_eq!(status(address, "admin", PASSWORD, "198.51.100.7"), 207);
    // Any change of users clears the cache of verified passwords, so from here on they are checked
    // again.
    let added = env.json(&["user", "add", "ann"], 60);
    let ann_password = added["password"].as_str().expect("there is a password");
    // The first address is tried again at the end. It may have regained an attempt by then, but not
    // many.
    for n in [1, 2, 3, 4, 1] {
        assert!(
            guess(address, "admin", &format!("203.0.113.{n}")) < 20,
            "guesses are not limited"
        );
    }
    env.json(&["user", "password", "ann"], 60);
    assert_eq!(
        status(address, "admin", PASSWORD, "198.51.100.7"),
        207,
        "rejected from an address where admin logged in before"
    );
    assert_eq!(
        status(address, "admin", PASSWORD, "192.0.2.1"),
        207,
        "rejected from a new address with no wrong guesses"
    );
    assert_eq!(
        status(address, "ann", ann_password, "192.0.2.2"),
        401,
        "the old password was accepted"
    );
    assert!(server.stop().success());
}

#[test]
fn attackers_cannot_lock_users_out_after_a_restart() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.0/8,::1"]);
    let server = env.start();
    let admin_ip = "198.51.100.7";
    assert_eq!(status(server.address(), "admin", PASSWORD, admin_ip), 207);
    // The login is recorded asynchronously, after the response.
    let is_recorded = || {
        env.json(&["admin", "audit", "--user", "admin"], 60)["events"]
            .to_string()
            .contains(admin_ip)
    };
    assert!(eventually(is_recorded), "the login is not in the audit log");
    assert!(server.stop().success());

    let server = env.start();
    let address = server.address();
    // The first rejection makes the server consult the audit log.
    let logs_in = || {
        // Guesses from ten addresses use up the attempts that are shared by all addresses from
        // which the user has not logged in before.
        for n in 1..=10 {
            guess(address, "admin", &format!("203.0.113.{n}"));
        }
        status(address, "admin", PASSWORD, admin_ip) == 207
    };
    assert!(
        eventually(logs_in),
        "rejected from an address where admin logged in before the restart"
    );
    assert!(server.stop().success());
}

#[test]
fn forwarded_addresses_count_only_from_trusted_proxies() {
    let env = TestEnv::new();
    let server = env.start();
    let mut tries = 0;
    // The attacker claims a new address each time.
    while status(
        server.address(),
        "admin",
        &format!("guess {tries}"),
        &format!("203.0.113.{tries}"),
    ) == 401
    {
        tries += 1;
        assert!(tries < 20, "a client's own header was trusted");
    }
    assert_eq!(
        env.log().matches("--trusted-proxy").count(),
        1,
        "the log warns once:\n{}",
        env.log()
    );
    assert!(server.stop().success());
}

/// Returns a test environment whose server is reached through a proxy at
/// `https://drive.example/drive`.
fn behind_path_prefix() -> TestEnv {
    let public_url = "https://drive.example/drive";
    TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.0/8", "--public-url", public_url])
}

#[test]
fn server_works_under_a_proxy_path_prefix() {
    let env = behind_path_prefix();
    let server = env.start();
    let mut client = server.client();
    // Some proxies keep the path prefix in the request URL, and others strip it.
    for path in ["/drive", ""] {
        let mut send = |method: &str, rest: &str, headers: &[(&str, &str)]| {
            let headers = [&[("X-Forwarded-For", "198.51.100.7")][..], headers].concat();
            client.ok(method, &format!("{path}{rest}"), &headers, b"")
        };
        send("PUT", "/dav/home/a", &[]);
        let moved = send(
            "MOVE",
            "/dav/home/a",
            &[("Destination", "https://drive.example/drive/dav/home/b")],
        );
        assert_eq!(
            (moved.status, moved.header("location")),
            (201, Some("/drive/dav/home/b"))
        );
        for (folder, entry) in [
            ("/dav/home/", "/drive/dav/home/b"),
            (
                "/remote.php/dav/files/admin/home/",
                "/drive/remote.php/dav/files/admin/home/b",
            ),
        ] {
            let listed = send("PROPFIND", folder, &[("Depth", "1")]).text();
            // Nextcloud clients get a different prefix.
            assert!(listed.contains(&format!(":href>{entry}</")), "{listed}");
        }
        send("DELETE", "/dav/home/b", &[]);
        let page = send("GET", "/", &[]).text();
        assert!(page.contains("src=\"/drive/assets/"), "{page}");
        let flow = send("POST", "/index.php/login/v2", &[]).json();
        let login = flow["login"]
            .as_str()
            .expect("the response has a login URL");
        assert!(
            login.starts_with("https://drive.example/drive/index.php/login/v2/flow/"),
            "{login}"
        );
        let tus = [
            ("Tus-Resumable", "1.0.0"),
            ("Upload-Length", "3"),
            ("Upload-Metadata", "filename Yw=="),
        ];
        for (folder, upload) in [
            ("/api/tus", "/drive/api/tus/"),
            (
                "/remote.php/dav/files/admin/home/",
                "https://drive.example/drive/api/tus/",
            ),
        ] {
            let created = send("POST", folder, &tus);
            let location = created
                .header("location")
                .expect("the response has a Location");
            assert!(location.starts_with(upload), "{location}");
        }
    }
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn links_start_with_the_public_url() {
    let env = behind_path_prefix();
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/photos/", &[], b"");
    let created = env.json(&["share", "add", "home/photos", "--password"], 60);
    let link = created["link"].as_str().expect("there is a link");
    let path = link
        .strip_prefix("https://drive.example")
        .expect("the link is below the public URL");
    let mut visitor = Client::anonymous(server.address());
    let form = format!(
        "password={}",
        created["generated_password"]
            .as_str()
            .expect("there is a password")
    );
    let media = ("Content-Type", "application/x-www-form-urlencoded");
    let opened = visitor
        .send("POST", path, &[media], form.as_bytes())
        .expect("the server responds");
    assert_eq!(
        (opened.status, opened.header("location")),
        (303, Some(path))
    );
    let cookie = opened.header("set-cookie").expect("there is a cookie");
    assert!(cookie.contains(&format!("; Path={path};")), "{cookie}");

    env.json(&["project", "add", "music"], 60);
    let created = env.json(&["project", "invite", "add", "music"], 60);
    let link = created["link"].as_str().expect("there is a link");
    assert!(
        link.starts_with("https://drive.example/drive/invite/"),
        "{link}"
    );
    assert!(server.stop().success());
}

#[test]
fn link_password_cookie_is_secure_over_https() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.0/8"]);
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/photos/", &[], b"");
    let created = env.json(&["share", "add", "home/photos", "--password"], 60);
    let link = created["link"].as_str().expect("there is a link");
    let path = &link[link.find("/s/").expect("the link has a path")..];
    let form = format!(
        "password={}",
        created["generated_password"]
            .as_str()
            .expect("there is a password")
    );
    for (scheme, is_secure) in [("https", true), ("http", false)] {
        let headers = [
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("X-Forwarded-For", "198.51.100.7"),
            ("X-Forwarded-Proto", scheme),
        ];
        let opened =
            Client::anonymous(server.address()).send("POST", path, &headers, form.as_bytes());
        let opened = opened.expect("the server responds");
        let cookie = opened.header("set-cookie").expect("there is a cookie");
        assert_eq!(
            cookie.ends_with("; Secure"),
            is_secure,
            "{scheme}: {cookie}"
        );
    }
    assert!(server.stop().success());
}

#[test]
fn device_logs_in_under_a_path_prefix() {
    let env = behind_path_prefix();
    let server = env.start();
    let url = format!("http://{}/drive", server.address());
    let login = &["login", &url, "--user", "admin", "--password-stdin"];
    process::start(&mut env.command(login))
        .feed(PASSWORD.as_bytes())
        .finish(60)
        .ok();
    let projects = env.json(&["project", "list", "--server", &url], 60);
    assert_eq!(projects[0]["name"], "home");
    assert!(server.stop().success());
}

#[test]
fn invalid_network_is_named_in_the_error() {
    let env = TestEnv::new();
    let rejected = env.run(
        &["up", "--no-mount", "--trusted-proxy", "proxy.example"],
        60,
    );
    assert_eq!(rejected.code(), 2, "{rejected}");
    assert!(rejected.stderr.contains("proxy.example"), "{rejected}");
    let env = TestEnv::new().with_config("trusted-proxy = [\"10.0.0.0/40\"]\n");
    let rejected = env.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(rejected.code(), 2, "{rejected}");
    assert!(
        rejected.stderr.contains("key `trusted-proxy`") && rejected.stderr.contains("10.0.0.0/40"),
        "{rejected}"
    );
}
