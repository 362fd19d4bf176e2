//! Tests a server behind a trusted proxy, with attackers who guess passwords through it.

use crate::support::http::Client;
use crate::support::server::{PASSWORD, Place};
use crate::support::{process, soon};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sends a request of `user` that a proxy received from `from`, and returns the status.
fn status(address: SocketAddr, user: &str, password: &str, from: &str) -> u16 {
    let mut client = Client::new(address, user, password);
    let headers = [("Depth", "0"), ("X-Forwarded-For", from)];
    client.send("PROPFIND", "/dav/home/", &headers, b"").expect("the server answers").status
}

/// Guesses passwords of `user` until attempts are refused. Returns how many were checked.
fn guess(address: SocketAddr, user: &str, from: &str) -> usize {
    // A password that was sent from there before would not count.
    static GUESSES: AtomicUsize = AtomicUsize::new(0);
    let next = || format!("guess {}", GUESSES.fetch_add(1, Ordering::Relaxed));
    let tries = (0..100).map(|_| status(address, user, &next(), from));
    tries.take_while(|status| *status != 429).count()
}

#[test]
fn an_attacker_behind_a_proxy_does_not_lock_others_out() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.0/8,::1"]);
    let server = place.start();
    let address = server.address();
    assert_eq!(status(address, "admin", PASSWORD, "198.51.100.7"), 207);
    // Any change of users clears the cache of verified passwords, so from here on they are checked again.
    let added = place.json(&["user", "add", "ann"], 60);
    let ann = added["password"].as_str().expect("there is a password");
    // The first address again: it may have got an attempt back meanwhile, but not many.
    for n in [1, 2, 3, 4, 1] {
        assert!(guess(address, "admin", &format!("203.0.113.{n}")) < 20, "guesses are not limited");
    }
    place.json(&["user", "password", "ann"], 60);
    assert_eq!(
        status(address, "admin", PASSWORD, "198.51.100.7"),
        207,
        "refused at an address where admin logged in before"
    );
    assert_eq!(
        status(address, "admin", PASSWORD, "192.0.2.1"),
        207,
        "refused at a new address without wrong guesses"
    );
    assert_eq!(status(address, "ann", ann, "192.0.2.2"), 401, "the old password was accepted");
    assert!(server.stop().success());
}

#[test]
fn attackers_lock_no_one_out_after_a_restart() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.0/8,::1"]);
    let server = place.start();
    let own = "198.51.100.7";
    assert_eq!(status(server.address(), "admin", PASSWORD, own), 207);
    // That is recorded some time after the answer.
    let is_recorded =
        || place.json(&["admin", "audit", "--user", "admin"], 60)["events"].to_string().contains(own);
    assert!(soon(is_recorded), "the log-in is not in the audit log");
    assert!(server.stop().success());

    let server = place.start();
    let address = server.address();
    // The first refusal lets the server look into the audit log.
    let logs_in = || {
        // After guesses from ten addresses, no attempt is left for a new one.
        for n in 1..=10 {
            guess(address, "admin", &format!("203.0.113.{n}"));
        }
        status(address, "admin", PASSWORD, own) == 207
    };
    assert!(soon(logs_in), "refused at an address where admin logged in before the restart");
    assert!(server.stop().success());
}

#[test]
fn forwarded_addresses_count_only_from_trusted_proxies() {
    let place = Place::new();
    let server = place.start();
    let mut tries = 0;
    // The attacker claims a new address each time.
    while status(server.address(), "admin", &format!("guess {tries}"), &format!("203.0.113.{tries}")) == 401 {
        tries += 1;
        assert!(tries < 20, "the header of a client was trusted");
    }
    assert_eq!(place.log().matches("--trusted-proxy").count(), 1, "the log warns once:\n{}", place.log());
    assert!(server.stop().success());
}

/// Returns a place whose server people reach at `https://drive.example/drive`, through a proxy.
fn below_a_path() -> Place {
    let public_url = "https://drive.example/drive";
    Place::new().with(&["--trusted-proxy", "127.0.0.0/8", "--public-url", public_url])
}

#[test]
fn a_server_works_below_a_path_of_its_proxy() {
    let place = below_a_path();
    let server = place.start();
    let mut client = server.client();
    // Some proxies leave the path in the address of a request, and others remove it.
    for path in ["/drive", ""] {
        let mut send = |method: &str, rest: &str, headers: &[(&str, &str)]| {
            let headers = [&[("X-Forwarded-For", "198.51.100.7")][..], headers].concat();
            client.ok(method, &format!("{path}{rest}"), &headers, b"")
        };
        send("PUT", "/dav/home/a", &[]);
        let moved = send("MOVE", "/dav/home/a", &[("Destination", "https://drive.example/drive/dav/home/b")]);
        assert_eq!((moved.status, moved.header("location")), (201, Some("/drive/dav/home/b")));
        for (folder, entry) in [
            ("/dav/home/", "/drive/dav/home/b"),
            ("/remote.php/dav/files/admin/home/", "/drive/remote.php/dav/files/admin/home/b"),
        ] {
            let listed = send("PROPFIND", folder, &[("Depth", "1")]).text();
            // Clients of Nextcloud get another prefix.
            assert!(listed.contains(&format!(":href>{entry}</")), "{listed}");
        }
        send("DELETE", "/dav/home/b", &[]);
        let page = send("GET", "/", &[]).text();
        assert!(page.contains("src=\"/drive/assets/"), "{page}");
        let begun = send("POST", "/index.php/login/v2", &[]).json();
        let login = begun["login"].as_str().expect("there is an address");
        assert!(login.starts_with("https://drive.example/drive/index.php/login/v2/flow/"), "{login}");
        let tus = [("Tus-Resumable", "1.0.0"), ("Upload-Length", "3"), ("Upload-Metadata", "filename Yw==")];
        for (folder, upload) in [
            ("/api/tus", "/drive/api/tus/"),
            ("/remote.php/dav/files/admin/home/", "https://drive.example/drive/api/tus/"),
        ] {
            let created = send("POST", folder, &tus);
            let location = created.header("location").expect("there is an address");
            assert!(location.starts_with(upload), "{location}");
        }
    }
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn links_begin_with_the_public_url() {
    let place = below_a_path();
    let server = place.start();
    server.client().ok("MKCOL", "/dav/home/photos/", &[], b"");
    let created = place.json(&["share", "create", "home/photos", "--password"], 60);
    let link = created["link"].as_str().expect("there is a link");
    let path = link.strip_prefix("https://drive.example").expect("the link is below the public URL");
    let mut visitor = Client::anonymous(server.address());
    let form = format!("password={}", created["generated_password"].as_str().expect("there is a password"));
    let media = ("Content-Type", "application/x-www-form-urlencoded");
    let opened = visitor.send("POST", path, &[media], form.as_bytes()).expect("the server answers");
    assert_eq!((opened.status, opened.header("location")), (303, Some(path)));
    let cookie = opened.header("set-cookie").expect("there is a cookie");
    assert!(cookie.contains(&format!("; Path={path};")), "{cookie}");

    place.json(&["project", "add", "music"], 60);
    let created = place.json(&["invite", "create", "music"], 60);
    let link = created["link"].as_str().expect("there is a link");
    assert!(link.starts_with("https://drive.example/drive/invite/"), "{link}");
    assert!(server.stop().success());
}

#[test]
fn the_password_of_a_link_gets_a_secure_cookie_over_https() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.0/8"]);
    let server = place.start();
    server.client().ok("MKCOL", "/dav/home/photos/", &[], b"");
    let created = place.json(&["share", "create", "home/photos", "--password"], 60);
    let link = created["link"].as_str().expect("there is a link");
    let path = &link[link.find("/s/").expect("the link has a path")..];
    let form = format!("password={}", created["generated_password"].as_str().expect("there is a password"));
    for (scheme, is_secure) in [("https", true), ("http", false)] {
        let headers = [
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("X-Forwarded-For", "198.51.100.7"),
            ("X-Forwarded-Proto", scheme),
        ];
        let opened = Client::anonymous(server.address()).send("POST", path, &headers, form.as_bytes());
        let opened = opened.expect("the server answers");
        let cookie = opened.header("set-cookie").expect("there is a cookie");
        assert_eq!(cookie.ends_with("; Secure"), is_secure, "{scheme}: {cookie}");
    }
    assert!(server.stop().success());
}

#[test]
fn a_device_logs_in_below_a_path() {
    let place = below_a_path();
    let server = place.start();
    let url = format!("http://{}/drive", server.address());
    let login = &["login", &url, "--user", "admin", "--password-stdin"];
    process::start(&mut place.command(login)).feed(PASSWORD.as_bytes()).finish(60).ok();
    let projects = place.json(&["project", "list", "--server", &url], 60);
    assert_eq!(projects[0]["name"], "home");
    assert!(server.stop().success());
}

#[test]
fn an_invalid_network_is_named_in_the_error() {
    let place = Place::new();
    let refused = place.run(&["up", "--no-mount", "--trusted-proxy", "proxy.example"], 60);
    assert_eq!(refused.code(), 2, "{refused}");
    assert!(refused.stderr.contains("proxy.example"), "{refused}");
    let place = Place::new().configured("trusted-proxy = [\"10.0.0.0/40\"]\n");
    let refused = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(refused.code(), 2, "{refused}");
    assert!(
        refused.stderr.contains("key `trusted-proxy`") && refused.stderr.contains("10.0.0.0/40"),
        "{refused}"
    );
}
