//! Log-ins of browsers, the second factor, and the limits for strangers, at a running server.

use crate::support::http::{Answer, Client, JSON};
use crate::support::process;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::{lacking, skip, soon};
use larder_drive::Clock;
use serde_json::{Value, json};
use totp_rs::{Builder, Secret};

const KEY: (&str, &str) = ("Idempotency-Key", "a random text");
/// Programs of a user that send requests at the same time.
const PROGRAMS: usize = 8;
/// The guide's page that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Sends what the log-in of a page sends, each time with the same key.
fn log_in(page: &mut Client, cookie: &str, credentials: &Value) -> Answer {
    let of_browser = [("Sec-Fetch-Mode", "cors"), ("Sec-Fetch-Site", "same-origin")];
    let headers = [&[JSON, KEY, ("Cookie", cookie)][..], &of_browser].concat();
    page.send("POST", "/api/auth/login", &headers, credentials.to_string().as_bytes()).expect("it answers")
}

/// Returns the cookie that an answer sets, as a browser sends it.
fn cookie(answer: &Answer) -> String {
    let set = answer.header("set-cookie").expect("there is a cookie");
    assert!(set.ends_with("; Path=/; HttpOnly; SameSite=Lax"), "{set}");
    set.split(';').next().expect("the cookie has a value").to_owned()
}

#[test]
fn a_browser_logs_in_and_proves_that_changes_are_its_own() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/letter", &[], b"dear");
    let mut page = Client::anonymous(server.address());
    let wrong = log_in(&mut page, "", &json!({ "user": "admin", "password": "wrong" }));
    assert_eq!(wrong.status, 401);
    let challenge = wrong.header("www-authenticate").expect("there is a challenge");
    assert!(!challenge.contains("Basic"), "the browser would ask for a password: {challenge}");

    for path in ["/api/me", "/dav/home/letter"] {
        for (mode, asks) in [("cors", false), ("no-cors", false), ("navigate", true)] {
            let answer = page.send("GET", path, &[("Sec-Fetch-Mode", mode)], b"").expect("it answers");
            let challenges = answer.headers.iter().filter(|(name, _)| *name == "www-authenticate");
            let is_asking = challenges.into_iter().any(|(_, value)| value.contains("Basic"));
            assert_eq!((answer.status, is_asking), (401, asks), "{path} {mode}");
        }
    }

    let right = json!({ "user": "admin", "password": PASSWORD });
    let first = log_in(&mut page, "larder=chosen-by-an-attacker", &right);
    assert_eq!(first.status, 200, "{}", first.text());
    let token = first.json()["csrf_token"].as_str().expect("there is a token").to_owned();
    let cookie_of_first = cookie(&first);
    assert!(cookie_of_first.starts_with("larder=") && !cookie_of_first.contains("attacker"));
    let second = log_in(&mut page, &cookie_of_first, &right);
    assert_ne!(cookie(&second), cookie_of_first, "a log-in continues no earlier session");

    let mut send = |line: &str, more: &[(&str, &str)], body: &[u8]| {
        let (method, path) = line.split_once(' ').expect("the line has a method and a path");
        let headers = [&[JSON, ("Cookie", &cookie_of_first[..])], more].concat();
        page.send(method, path, &headers, body).expect("the server answers")
    };
    assert_eq!(send("GET /api/me", &[], b"").json()["csrf_token"], json!(token));
    assert_eq!(send("GET /dav/home/letter", &[], b"").text(), "dear");
    let own = ("X-CSRF-Token", token.as_str());
    assert_eq!(send("PUT /dav/home/letter", &[own], b"new").status, 401, "files are only read");
    let add = br#"{"name":"photos"}"#;
    for (headers, status) in [
        (&[own, ("Origin", "http://evil.example")][..], 403),
        (&[("X-CSRF-Token", "x")], 403),
        (&[], 403),
        (&[own], 201),
    ] {
        assert_eq!(send("POST /api/projects", headers, add).status, status, "{headers:?}");
    }
    let stolen = send("PUT /api/me/password", &[own], br#"{"password":"another one"}"#);
    assert_eq!(stolen.status, 403, "it needs the old password");
    let out = send("POST /api/auth/logout", &[own], b"");
    assert_eq!((out.status, &cookie(&out)[..]), (204, "larder="));
    assert_eq!(send("GET /api/me", &[], b"").status, 401);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn the_page_of_a_program_says_why_it_gets_no_password() {
    let place = Place::new();
    let server = place.start();
    let mut page = Client::anonymous(server.address());
    let begun = log_in(&mut page, "", &json!({ "user": "admin", "password": PASSWORD }));
    let own = cookie(&begun);
    let token = begun.json()["csrf_token"].as_str().expect("there is a token").to_owned();
    let headers = [JSON, ("Cookie", own.as_str()), ("X-CSRF-Token", token.as_str())];
    let mut send = |method: &str, path: &str, body: &[u8]| {
        page.send(method, path, &headers, body).expect("the server answers")
    };
    let new = br#"{"name":"program","scopes":"read"}"#;
    let first = send("POST", "/api/tokens", new).json()["id"].as_str().expect("there is an id").to_owned();
    let refused = (0..1000).map(|_| send("POST", "/api/tokens", new)).find(|answer| !answer.is_success());
    assert_eq!(refused.expect("a user has a limit").status, 409);

    let asked = send("POST", "/index.php/login/v2", b"").json();
    let url = asked["login"].as_str().expect("there is a URL");
    let (_, path) = url.split_once(&server.address().to_string()).expect("it is of this server");
    let agree = format!("csrf_token={token}");
    let refused = send("POST", path, agree.as_bytes());
    assert!(refused.status == 403 && refused.text().contains("remove one first"), "{}", refused.text());
    assert!(send("DELETE", &format!("/api/tokens/{first}"), b"").is_success());
    assert_eq!(send("POST", path, agree.as_bytes()).status, 200);
    server.stop();
    place.assert_no_panic();
}

/// Lets `larder login` send a password and more arguments.
fn login_of_device(place: &Place, server: &Server, password: &str, more: &[&str]) -> process::Finished {
    let url = format!("http://{}", server.address());
    let arguments = [&["login", &url, "--user", "ann", "--password-stdin"], more].concat();
    process::start(&mut place.command(&arguments)).feed(password.as_bytes()).finish(60)
}

/// Lets a command on a device send a password and more arguments, to make an app password at the server.
fn new_token_of_device(place: &Place, server: &Server, password: &str, more: &[&str]) -> process::Finished {
    let url = format!("http://{}", server.address());
    let arguments = [&["access", "create", "--server", &url], more].concat();
    process::start(&mut place.command(&arguments)).feed(password.as_bytes()).finish(60)
}

/// Makes a new secret for an authenticator app, and returns the body with the code that the app shows.
fn first_code(user: &mut Client) -> String {
    let made = user.ok("POST", "/api/auth/totp", &[], b"").json();
    let secret = Secret::try_from_base32(made["secret"].as_str().expect("there is a secret"))
        .expect("the secret is valid");
    let totp = Builder::new().with_secret(secret).build().expect("the secret is usable");
    let code = totp.generate(Clock::system().now().secs() as u64).to_string();
    json!({ "code": code }).to_string()
}

#[test]
fn a_password_with_a_second_factor_opens_nothing_alone() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann"], 60);
    let password = added["password"].as_str().expect("there is a password").to_owned();
    let mut ann = Client::new(server.address(), "ann", &password);
    let confirm = first_code(&mut ann);
    let mut page = Client::anonymous(server.address());
    let begun = log_in(&mut page, "", &json!({ "user": "ann", "password": password }));
    let own = cookie(&begun);
    let token = begun.json()["csrf_token"].as_str().expect("there is a token").to_owned();
    let headers = [JSON, KEY, ("Cookie", own.as_str()), ("X-CSRF-Token", token.as_str())];
    let mut confirm = || page.ok("POST", "/api/auth/totp/confirm", &headers, confirm.as_bytes()).text();
    let first = confirm();
    assert_eq!(confirm(), first, "the recovery codes come again if the answer was lost");
    let confirmed: Value = serde_json::from_str(&first).expect("the text is valid JSON");
    let codes: Vec<&str> = confirmed["recovery_codes"]
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(Value::as_str)
        .collect();

    // A program that does not know of codes uses up no attempt of its user.
    for path in ["/dav/home/", "/api/me"].repeat(10) {
        let refused = ann.send("GET", path, &[], b"").expect("the server answers");
        assert_eq!(refused.status, 401, "{path}");
        assert!(refused.text().contains("app password"), "{path}: {}", refused.text());
    }
    let invite = place.json(&["invite", "create", "home"], 60);
    let (_, secret) =
        invite["link"].as_str().and_then(|link| link.split_once("/invite/")).expect("the link has a secret");
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    let sent = format!("user=ann&password={password}");
    let refused = ann.send("POST", &format!("/invite/{secret}"), &[form], sent.as_bytes());
    let refused = refused.expect("the server answers");
    assert!(refused.status == 403 && refused.text().contains("need a code"), "{}", refused.text());
    assert_eq!(ann.ok("GET", "/api/me", &[("Larder-Code", codes[0])], b"").status, 200);
    let again = ann.send("GET", "/api/me", &[("Larder-Code", codes[0])], b"").expect("the server answers");
    assert_eq!(again.status, 401, "each code is accepted once");
    let program = place.json(&["access", "create", "--user", "ann"], 60);
    let program = program["token"].as_str().expect("there is a password");
    Client::new(server.address(), "ann", program).ok("PROPFIND", "/dav/home/", &[("Depth", "0")], b"");

    let refused = login_of_device(&place, &server, &password, &[]);
    assert!(refused.code() == 1 && refused.stderr.contains("--code"), "{refused}");
    login_of_device(&place, &server, &password, &["--code", codes[1]]).ok();
    let refused = new_token_of_device(&place, &server, &password, &[]);
    assert!(refused.code() == 1 && refused.stderr.contains("--code"), "{refused}");
    new_token_of_device(&place, &server, &password, &["--code", codes[3]]).ok();
    let mut page = Client::anonymous(server.address());
    let credentials = json!({ "user": "ann", "password": password, "code": codes[2] });
    assert_eq!(log_in(&mut page, "", &credentials).status, 200);

    place.run(&["user", "change", "ann", "--no-totp"], 60).ok();
    assert_eq!(ann.ok("GET", "/api/me", &[], b"").status, 200);
    for event in place.json(&["admin", "audit"], 60)["events"].as_array().expect("there is a list") {
        let name = event["event"].as_str().expect("there is a name");
        assert!(GUIDE.contains(&format!("\n| `{name}` |")), "{name} is not in the guide");
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn one_code_changes_a_password_and_ends_devices() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    place.log_in(server.address());
    place.run(&["user", "add", "ann"], 60).ok();
    place.run(&["access", "create", "--user", "ann"], 60).ok();
    let mut admin = server.client();
    let confirm = first_code(&mut admin);
    let confirmed = admin.ok("POST", "/api/auth/totp/confirm", &[JSON], confirm.as_bytes()).json();
    let code = confirmed["recovery_codes"][0].as_str().expect("there is a code");

    let url = format!("http://{}", server.address());
    let change = place.command(&["user", "password", "ann", "--server", &url, "--code", code]);
    // The answer to the question, and then the password.
    let answers = format!("y\n{PASSWORD}\n");
    let changed = process::start(&mut process::on_terminal(&change)).feed(answers.as_bytes()).finish(60).ok();
    assert!(changed.stdout.contains("1 device or app password of ann can log in"), "{changed}");
    assert!(changed.stdout.contains("Changed the password of ann"), "{changed}");
    assert_eq!(place.json(&["access", "list", "--user", "ann"], 60), json!([]));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn failed_log_ins_of_known_users_are_recorded() {
    let place = Place::new();
    let server = place.start();
    // The first one has typed the password into the wrong field.
    let ids = [PASSWORD, "admin"].map(|name| {
        let agent = [("User-Agent", "curl/8.5")];
        let refused = Client::new(server.address(), name, "wrong").send("GET", "/dav/home/", &agent, b"");
        let refused = refused.expect("the server answers");
        assert_eq!(refused.status, 401, "{name}");
        refused.header("x-request-id").expect("there is an id").to_owned()
    });
    let failed = || place.json(&["admin", "audit", "--user", "(stranger)"], 60)["events"].clone();
    assert!(soon(|| failed() != json!([])), "the failure was not recorded");
    let events = failed();
    let fields = ["event", "object", "address"].map(|field| &events[0][field]);
    assert_eq!(fields, [&json!("log-in-failed"), &json!("admin"), &json!("127.0.0.1")]);
    let fields = ["outcome", "reason", "client", "request_id"].map(|field| &events[0][field]);
    assert_eq!(fields, [&json!("failure"), &json!("wrong-password"), &json!("curl/8.5"), &json!(ids[1])]);
    assert!(!events.to_string().contains(PASSWORD), "{events}");
    // For programs such as fail2ban, the log has a line for each of them, also without such a user.
    let log = place.log();
    for id in ids {
        let line = format!(
            "  WARN larder::http::auth::password_events: credentials refused address=127.0.0.1 \
             reason=\"wrong-password\" request=\"{id}\"\n"
        );
        assert!(log.contains(&line), "{line} is missing:\n{log}");
    }
    assert!(!log.lines().any(|line| line.contains("refused") && line.contains(PASSWORD)), "{log}");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn uses_of_passwords_are_recorded_but_not_each() {
    let place = Place::new();
    let server = place.start();
    let mut program = server.client();
    program.ok("PUT", "/dav/home/f.txt", &[], b"text");
    let shared = place.json(&["share", "create", "home/f.txt", "--password"], 60);
    let (_, secret) =
        shared["link"].as_str().and_then(|link| link.split_once("/s/")).expect("the link has a secret");
    let refused = Client::new(server.address(), "", "wrong").send("GET", &format!("/s/{secret}"), &[], b"");
    assert_eq!(refused.expect("the server answers").status, 401);
    for _ in 0..20 {
        program.ok("GET", "/dav/home/f.txt", &[], b"");
    }
    let recorded = |name: &str| {
        let mut events =
            place.json(&["admin", "audit"], 60)["events"].as_array().expect("there is a list").clone();
        events.retain(|event| event["event"] == name);
        events
    };
    let [refused, used] = ["share-refused", "password-used"].map(|name| {
        assert!(soon(|| !recorded(name).is_empty()), "{name} was not recorded");
        recorded(name)
    });
    let fields = ["actor", "object", "address"].map(|field| &refused[0][field]);
    assert_eq!(fields, [&json!("(stranger)"), &shared["id"], &json!("127.0.0.1")]);
    let fields = ["actor", "object", "address"].map(|field| &used[0][field]);
    assert_eq!(fields, [&json!("admin"), &json!("admin"), &json!("127.0.0.1")]);
    assert_eq!((refused.len(), used.len()), (1, 1));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn strangers_who_send_too_much_wait_and_users_do_not() {
    let place = Place::new();
    let server = place.start();
    // With this header, a request does not count as one of this machine.
    let headers = [JSON, ("X-Forwarded-For", "192.0.2.1")];
    let mut stranger = Client::anonymous(server.address());
    let mut ask = |path: &str| stranger.send("GET", path, &headers, b"").expect("the server answers");
    for path in ["/api/docs", "/"] {
        // Soon after a refusal, another request is accepted.
        let refused = (0..100_000).map(|_| ask(path)).find(|answer| answer.status == 429);
        let refused = refused.expect("a request is refused");
        assert!(refused.header("retry-after").is_some(), "{path}: {:?}", refused.headers);
    }
    // A user at the same address can log in, and goes on.
    let credentials = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let mut user = Client::anonymous(server.address());
    user.ok("POST", "/api/auth/login", &headers, credentials.as_bytes());
    server.client().ok("GET", "/api/me", &headers, b"");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn requests_for_files_are_slowed_down_at_a_limit() {
    let place = Place::new().with(&["--requests-per-user", "100"]);
    let server = place.start();
    let address = server.address();
    let send = |(method, path, status): (&str, &str, u16), count: usize| {
        let mut user = Client::new(address, "admin", PASSWORD);
        for _ in 0..count {
            let answer = user.send(method, path, &[("Depth", "0")], b"").expect("the server answers");
            assert_eq!(answer.status, status, "{method} {path}");
        }
    };
    let delayed = || server.client().metric("larder_requests_delayed_total");
    let listing = ("PROPFIND", "/dav/home/", 207);
    send(listing, 900);
    assert_eq!(delayed(), 0, "1,000 requests are free");
    // From then on, 100 in a second are free. If requests of one kind did not count, they would never wait.
    for request in
        [listing, ("GET", "/remote.php/webdav/", 200), ("POST", "/api/sync/upload/0123/chunk/0", 404)]
    {
        let before = delayed();
        let is_delayed = || {
            // On a busy machine, one program alone may not reach the limit.
            std::thread::scope(|scope| {
                for _ in 0..PROGRAMS {
                    scope.spawn(|| send(request, 10));
                }
            });
            delayed() > before
        };
        assert!(soon(is_delayed), "{request:?} has no limit");
    }
    server.stop();
    place.assert_no_panic();
}
