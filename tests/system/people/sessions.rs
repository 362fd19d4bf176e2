//! Tests browser logins, two-factor authentication and rate limits against a running server.

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::process;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use larder_drive::Clock;
use serde_json::{Value, json};
use totp_rs::{Builder, Secret};

const IDEMPOTENCY_KEY: (&str, &str) = ("Idempotency-Key", "a random text");
/// Number of concurrent clients of one user.
const CLIENTS: usize = 8;
/// The guide's page that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Sends the request that the login page sends, always with the same idempotency key.
fn log_in(page: &mut Client, cookie: &str, credentials: &Value) -> TestResponse {
    let browser_headers = [
        ("Sec-Fetch-Mode", "cors"),
        ("Sec-Fetch-Site", "same-origin"),
    ];
    let headers = [
        &[JSON, IDEMPOTENCY_KEY, ("Cookie", cookie)][..],
        &browser_headers,
    ]
    .concat();
    page.send(
        "POST",
        "/api/auth/login",
        &headers,
        credentials.to_string().as_bytes(),
    )
    .expect("the server responds")
}

/// Returns the cookie that a response sets, in the form that a browser sends back.
fn cookie(response: &TestResponse) -> String {
    let set = response.header("set-cookie").expect("there is a cookie");
    assert!(set.ends_with("; Path=/; HttpOnly; SameSite=Lax"), "{set}");
    set.split(';')
        .next()
        .expect("the cookie has a value")
        .to_owned()
}

#[test]
fn browser_session_needs_a_csrf_token_for_changes() {
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("PUT", "/dav/home/letter", &[], b"dear");
    let mut page = Client::anonymous(server.address());
    let wrong = log_in(
        &mut page,
        "",
        &json!({ "user": "admin", "password": "wrong" }),
    );
    assert_eq!(wrong.status, 401);
    let challenge = wrong
        .header("www-authenticate")
        .expect("there is a challenge");
    assert!(
        !challenge.contains("Basic"),
        "the browser would ask for a password: {challenge}"
    );

    for path in ["/api/me", "/dav/home/letter"] {
        for (mode, should_prompt) in [("cors", false), ("no-cors", false), ("navigate", true)] {
            let response = page
                .send("GET", path, &[("Sec-Fetch-Mode", mode)], b"")
                .expect("the server responds");
            let challenges = response
                .headers
                .iter()
                .filter(|(name, _)| *name == "www-authenticate");
            let prompts = challenges
                .into_iter()
                .any(|(_, value)| value.contains("Basic"));
            assert_eq!(
                (response.status, prompts),
                (401, should_prompt),
                "{path} {mode}"
            );
        }
    }

    let valid_credentials = json!({ "user": "admin", "password": PASSWORD });
    let first = log_in(
        &mut page,
        "larder=chosen-by-an-attacker",
        &valid_credentials,
    );
    assert_eq!(first.status, 200, "{}", first.text());
    let first_cookie = cookie(&first);
    assert!(first_cookie.starts_with("larder=") && !first_cookie.contains("attacker"));
    let second = log_in(&mut page, &first_cookie, &valid_credentials);
    let second_cookie = cookie(&second);
    assert_ne!(
        second_cookie, first_cookie,
        "a login must not keep an earlier secret"
    );
    let replaced = page
        .send("GET", "/api/me", &[("Cookie", &first_cookie)], b"")
        .expect("the server responds");
    assert_eq!(replaced.status, 401, "the earlier cookie still works");
    let token = second.json()["csrf_token"]
        .as_str()
        .expect("there is a token")
        .to_owned();

    let mut send = |line: &str, extra: &[(&str, &str)], body: &[u8]| {
        let (method, path) = line
            .split_once(' ')
            .expect("the line has a method and a path");
        let headers = [&[JSON, ("Cookie", &second_cookie[..])], extra].concat();
        page.send(method, path, &headers, body)
            .expect("the server responds")
    };
    assert_eq!(
        send("GET /api/me", &[], b"").json()["csrf_token"],
        json!(token)
    );
    assert_eq!(send("GET /dav/home/letter", &[], b"").text(), "dear");
    let csrf = ("X-CSRF-Token", token.as_str());
    assert_eq!(
        send("PUT /dav/home/letter", &[csrf], b"new").status,
        401,
        "a session can only read files"
    );
    let add = br#"{"name":"photos"}"#;
    for (headers, status) in [
        (&[csrf, ("Origin", "http://evil.example")][..], 403),
        (&[("X-CSRF-Token", "x")], 403),
        (&[], 403),
        (&[csrf], 201),
    ] {
        assert_eq!(
            send("POST /api/projects", headers, add).status,
            status,
            "{headers:?}"
        );
    }
    let stolen = send(
        "PUT /api/me/password",
        &[csrf],
        br#"{"password":"another one"}"#,
    );
    assert_eq!(stolen.status, 403, "it needs the old password");
    let logout = send("POST /api/auth/logout", &[csrf], b"");
    assert_eq!((logout.status, &cookie(&logout)[..]), (204, "larder="));
    assert_eq!(send("GET /api/me", &[], b"").status, 401);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn app_login_page_explains_the_token_limit() {
    let env = TestEnv::new();
    let server = env.start();
    let mut page = Client::anonymous(server.address());
    let login = log_in(
        &mut page,
        "",
        &json!({ "user": "admin", "password": PASSWORD }),
    );
    let session_cookie = cookie(&login);
    let token = login.json()["csrf_token"]
        .as_str()
        .expect("there is a token")
        .to_owned();
    let headers = [
        JSON,
        ("Cookie", session_cookie.as_str()),
        ("X-CSRF-Token", token.as_str()),
    ];
    let mut send = |method: &str, path: &str, body: &[u8]| {
        page.send(method, path, &headers, body)
            .expect("the server responds")
    };
    let new_token = br#"{"name":"program","scopes":"read"}"#;
    let first = send("POST", "/api/tokens", new_token).json()["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    let rejected = (0..1000)
        .map(|_| send("POST", "/api/tokens", new_token))
        .find(|response| !response.is_success());
    assert_eq!(rejected.expect("a user has a limit").status, 409);

    let flow = send("POST", "/index.php/login/v2", b"").json();
    let url = flow["login"].as_str().expect("there is a URL");
    let (_, path) = url
        .split_once(&server.address().to_string())
        .expect("the URL points to this server");
    let consent_form = format!("csrf_token={token}");
    let rejected = send("POST", path, consent_form.as_bytes());
    assert!(
        rejected.status == 403 && rejected.text().contains("remove one first"),
        "{}",
        rejected.text()
    );
    assert!(send("DELETE", &format!("/api/tokens/{first}"), b"").is_success());
    assert_eq!(send("POST", path, consent_form.as_bytes()).status, 200);
    server.stop();
    env.assert_no_panic();
}

/// Runs `larder login` with this password and extra arguments.
fn device_login(
    env: &TestEnv,
    server: &Server,
    password: &str,
    extra: &[&str],
) -> process::ProcessOutput {
    let url = format!("http://{}", server.address());
    let arguments = [&["login", &url, "--user", "ann", "--password-stdin"], extra].concat();
    process::start(&mut env.command(&arguments))
        .feed(password.as_bytes())
        .finish(60)
}

/// Runs `larder access add` on a device, with this password and extra arguments, to create an
/// app password on the server.
fn create_token_from_device(
    env: &TestEnv,
    server: &Server,
    password: &str,
    extra: &[&str],
) -> process::ProcessOutput {
    let url = format!("http://{}", server.address());
    let arguments = [&["access", "add", "--server", &url], extra].concat();
    process::start(&mut env.command(&arguments))
        .feed(password.as_bytes())
        .finish(60)
}

/// Creates a new TOTP secret, and returns a request body with the code that an authenticator app
/// would show.
fn first_code(user: &mut Client) -> String {
    let created = user.ok("POST", "/api/auth/totp", &[], b"").json();
    let secret = Secret::try_from_base32(created["secret"].as_str().expect("there is a secret"))
        .expect("the secret is valid");
    let totp = Builder::new()
        .with_secret(secret)
        .build()
        .expect("the secret is usable");
    let code = totp
        .generate(Clock::system().now().secs() as u64)
        .to_string();
    json!({ "code": code }).to_string()
}

#[test]
fn password_alone_is_not_enough_with_two_factor() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let password = added["password"]
        .as_str()
        .expect("there is a password")
        .to_owned();
    let mut ann = Client::new(server.address(), "ann", &password);
    let confirm = first_code(&mut ann);
    let mut page = Client::anonymous(server.address());
    let login = log_in(
        &mut page,
        "",
        &json!({ "user": "ann", "password": password }),
    );
    let session_cookie = cookie(&login);
    let token = login.json()["csrf_token"]
        .as_str()
        .expect("there is a token")
        .to_owned();
    let headers = [
        JSON,
        IDEMPOTENCY_KEY,
        ("Cookie", session_cookie.as_str()),
        ("X-CSRF-Token", token.as_str()),
    ];
    let mut confirm = || {
        page.ok(
            "POST",
            "/api/auth/totp/confirm",
            &headers,
            confirm.as_bytes(),
        )
        .text()
    };
    let first = confirm();
    assert_eq!(confirm(), first, "a retry returns the same recovery codes");
    let confirmed: Value = serde_json::from_str(&first).expect("the text is valid JSON");
    let codes: Vec<&str> = confirmed["recovery_codes"]
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(Value::as_str)
        .collect();

    // A client that does not support codes must not use up its user's login attempts.
    for path in ["/dav/home/", "/api/me"].repeat(10) {
        let rejected = ann
            .send("GET", path, &[], b"")
            .expect("the server responds");
        assert_eq!(rejected.status, 401, "{path}");
        assert!(
            rejected.text().contains("app password"),
            "{path}: {}",
            rejected.text()
        );
    }
    let invite = env.json(&["project", "invite", "add", "home"], 60);
    let (_, secret) = invite["link"]
        .as_str()
        .and_then(|link| link.split_once("/invite/"))
        .expect("the link has a secret");
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    let sent = format!("user=ann&password={password}");
    let rejected = ann.send(
        "POST",
        &format!("/invite/{secret}"),
        &[form],
        sent.as_bytes(),
    );
    let rejected = rejected.expect("the server responds");
    assert!(
        rejected.status == 403 && rejected.text().contains("need a code"),
        "{}",
        rejected.text()
    );
    assert_eq!(
        ann.ok("GET", "/api/me", &[("Larder-Code", codes[0])], b"")
            .status,
        200
    );
    let again = ann
        .send("GET", "/api/me", &[("Larder-Code", codes[0])], b"")
        .expect("the server responds");
    assert_eq!(again.status, 401, "each code is accepted once");
    let app_password = env.json(&["access", "add", "--user", "ann"], 60);
    let app_password = app_password["token"].as_str().expect("there is a password");
    Client::new(server.address(), "ann", app_password).ok(
        "PROPFIND",
        "/dav/home/",
        &[("Depth", "0")],
        b"",
    );

    let rejected = device_login(&env, &server, &password, &[]);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("--code"),
        "{rejected}"
    );
    device_login(&env, &server, &password, &["--code", codes[1]]).ok();
    let rejected = create_token_from_device(&env, &server, &password, &[]);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("--code"),
        "{rejected}"
    );
    create_token_from_device(&env, &server, &password, &["--code", codes[3]]).ok();
    let mut page = Client::anonymous(server.address());
    let credentials = json!({ "user": "ann", "password": password, "code": codes[2] });
    assert_eq!(log_in(&mut page, "", &credentials).status, 200);

    env.run(&["user", "change", "ann", "--no-totp"], 60).ok();
    assert_eq!(ann.ok("GET", "/api/me", &[], b"").status, 200);
    for event in env.json(&["admin", "audit"], 60)["events"]
        .as_array()
        .expect("there is a list")
    {
        let name = event["event"].as_str().expect("there is a name");
        assert!(
            GUIDE.contains(&format!("\n| `{name}` |")),
            "{name} is not in the guide"
        );
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn required_second_factor_leaves_a_password_nothing_but_enrollment() {
    let env = TestEnv::new().with_config("require-second-factor = true");
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let password = added["password"].as_str().expect("there is a password");
    let mut ann = Client::new(server.address(), "ann", password);
    let mut page = Client::anonymous(server.address());
    let login = log_in(
        &mut page,
        "",
        &json!({ "user": "ann", "password": password }),
    );
    let session_cookie = cookie(&login);
    let session = [("Cookie", session_cookie.as_str())];
    let assert_must_enroll = |response: std::io::Result<TestResponse>, what: &str| {
        let response = response.expect("the server responds");
        let text = response.text();
        assert_eq!(response.status, 403, "{what}: {text}");
        assert!(text.contains("requires two-factor"), "{what}: {text}");
    };

    for path in [
        "/dav/home/",
        "/remote.php/webdav/",
        "/api/projects",
        "/api/projects/home/files/?zip",
        "/api/events",
    ] {
        assert_must_enroll(ann.send("GET", path, &[], b""), path);
        assert_must_enroll(page.send("GET", path, &session, b""), path);
    }
    for (method, path) in [
        ("GET", "/ocs/v2.php/cloud/user"),
        ("MKCOL", "/remote.php/dav/uploads/ann/1"),
        ("POST", "/api/tokens"),
        ("POST", "/api/auth/links"),
        ("POST", "/api/auth/passkeys"),
        ("POST", "/api/rooms"),
    ] {
        assert_must_enroll(ann.send(method, path, &[], b""), path);
    }
    let rejected = device_login(&env, &server, password, &[]);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("requires two-factor"),
        "{rejected}"
    );

    // Nextcloud's clients and `larder login --browser` use this page.
    let flow = page.ok("POST", "/index.php/login/v2", &[], b"").json();
    let (_, path) = flow["login"]
        .as_str()
        .and_then(|url| url.split_once(&server.address().to_string()))
        .expect("the URL points to this server");
    let login = login.json();
    let token = login["csrf_token"].as_str().expect("there is a token");
    for form in [
        format!("user=ann&password={password}"),
        format!("csrf_token={token}"),
    ] {
        assert_must_enroll(page.send("POST", path, &session, form.as_bytes()), &form);
    }

    let confirm = first_code(&mut ann);
    let confirmed = ann
        .ok(
            "POST",
            "/api/auth/totp/confirm",
            &[JSON],
            confirm.as_bytes(),
        )
        .json();
    let code = confirmed["recovery_codes"][0]
        .as_str()
        .expect("there is a code");
    device_login(&env, &server, password, &["--code", code]).ok();
    let earlier_session = page.send("GET", "/api/projects", &session, b"");
    assert_eq!(earlier_session.expect("the server responds").status, 401);

    // After a reset, she has to enroll again, but app passwords still work.
    let app = env.json(&["access", "add", "--user", "ann"], 60);
    let app_password = app["token"].as_str().expect("there is a password");
    env.run(&["user", "change", "ann", "--no-totp"], 60).ok();
    assert_must_enroll(ann.send("GET", "/dav/home/", &[], b""), "after a reset");
    Client::new(server.address(), "ann", app_password).ok("GET", "/api/projects", &[], b"");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn one_code_both_resets_a_password_and_revokes_devices() {
    if let Some(reason) = missing_requirement(false, &["script"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    env.log_in(server.address());
    env.run(&["user", "add", "ann"], 60).ok();
    env.run(&["access", "add", "--user", "ann"], 60).ok();
    let mut admin = server.client();
    let confirm = first_code(&mut admin);
    let confirmed = admin
        .ok(
            "POST",
            "/api/auth/totp/confirm",
            &[JSON],
            confirm.as_bytes(),
        )
        .json();
    let code = confirmed["recovery_codes"][0]
        .as_str()
        .expect("there is a code");

    let url = format!("http://{}", server.address());
    let change = env.command(&["user", "password", "ann", "--server", &url, "--code", code]);
    let answers = format!("{PASSWORD}\n");
    let changed = process::start(&mut process::on_terminal(&change))
        .feed(answers.as_bytes())
        .finish(60)
        .ok();
    assert!(
        changed
            .stdout
            .contains("Revoked all devices, app passwords, passkeys"),
        "{changed}"
    );
    assert!(
        changed.stdout.contains("Changed the password for ann"),
        "{changed}"
    );
    assert_eq!(
        env.json(&["access", "list", "--user", "ann"], 60),
        json!([])
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn failed_logins_of_known_users_are_recorded() {
    let env = TestEnv::new();
    let server = env.start();
    // The first attempt has the password in the user name field by mistake.
    let ids = [PASSWORD, "admin"].map(|name| {
        let agent = [("User-Agent", "curl/8.5")];
        let rejected =
            Client::new(server.address(), name, "wrong").send("GET", "/dav/home/", &agent, b"");
        let rejected = rejected.expect("the server responds");
        assert_eq!(rejected.status, 401, "{name}");
        rejected
            .header("x-request-id")
            .expect("there is an id")
            .to_owned()
    });
    let failed = || env.json(&["admin", "audit", "--user", "(stranger)"], 60)["events"].clone();
    assert!(
        eventually(|| failed() != json!([])),
        "the failure was not recorded"
    );
    let events = failed();
    let fields = ["event", "object", "address"].map(|field| &events[0][field]);
    assert_eq!(
        fields,
        [
            &json!("log-in-failed"),
            &json!("admin"),
            &json!("127.0.0.1")
        ]
    );
    let fields = ["outcome", "reason", "client", "request_id"].map(|field| &events[0][field]);
    assert_eq!(
        fields,
        [
            &json!("failure"),
            &json!("wrong-password"),
            &json!("curl/8.5"),
            &json!(ids[1])
        ]
    );
    assert!(!events.to_string().contains(PASSWORD), "{events}");
    // For tools such as fail2ban, the log has a line for each attempt, even if the user does not
    // exist.
    let log = env.log();
    for id in ids {
        let line = format!(
            "  WARN larder_server::auth::password_events: credentials refused address=127.0.0.1 \
             reason=\"wrong-password\" request=\"{id}\"\n"
        );
        assert!(log.contains(&line), "{line} is missing:\n{log}");
    }
    assert!(
        !log.lines()
            .any(|line| line.contains("refused") && line.contains(PASSWORD)),
        "{log}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn repeated_password_uses_are_recorded_once() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/f.txt", &[], b"text");
    let shared = env.json(&["share", "add", "home/f.txt", "--password"], 60);
    let (_, secret) = shared["link"]
        .as_str()
        .and_then(|link| link.split_once("/s/"))
        .expect("the link has a secret");
    let rejected =
        Client::new(server.address(), "", "wrong").send("GET", &format!("/s/{secret}"), &[], b"");
    assert_eq!(rejected.expect("the server responds").status, 401);
    for _ in 0..20 {
        client.ok("GET", "/dav/home/f.txt", &[], b"");
    }
    let recorded = |name: &str| {
        let mut events = env.json(&["admin", "audit"], 60)["events"]
            .as_array()
            .expect("there is a list")
            .clone();
        events.retain(|event| event["event"] == name);
        events
    };
    let [rejected, used] = ["share-refused", "password-used"].map(|name| {
        assert!(
            eventually(|| !recorded(name).is_empty()),
            "{name} was not recorded"
        );
        recorded(name)
    });
    let fields = ["actor", "object", "address"].map(|field| &rejected[0][field]);
    assert_eq!(
        fields,
        [&json!("(stranger)"), &shared["id"], &json!("127.0.0.1")]
    );
    let fields = ["actor", "object", "address"].map(|field| &used[0][field]);
    assert_eq!(
        fields,
        [&json!("admin"), &json!("admin"), &json!("127.0.0.1")]
    );
    assert_eq!((rejected.len(), used.len()), (1, 1));
    server.stop();
    env.assert_no_panic();
}

#[test]
fn anonymous_clients_are_rate_limited_without_affecting_users() {
    let env = TestEnv::new();
    let server = env.start();
    // With this header, a request does not count as local.
    let headers = [JSON, ("X-Forwarded-For", "192.0.2.1")];
    let mut stranger = Client::anonymous(server.address());
    let mut get = |path: &str| {
        stranger
            .send("GET", path, &headers, b"")
            .expect("the server responds")
    };
    for path in ["/api/docs", "/"] {
        // The limiter refills quickly, so keep sending until a request is rejected.
        let rejected = (0..100_000)
            .map(|_| get(path))
            .find(|response| response.status == 429);
        let rejected = rejected.expect("a request is rejected");
        assert!(
            rejected.header("retry-after").is_some(),
            "{path}: {:?}",
            rejected.headers
        );
    }
    // A user at the same address can still log in and work.
    let credentials = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let mut user = Client::anonymous(server.address());
    user.ok("POST", "/api/auth/login", &headers, credentials.as_bytes());
    server.client().ok("GET", "/api/me", &headers, b"");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn file_requests_are_delayed_at_the_rate_limit() {
    let env = TestEnv::new().with_args(&["--requests-per-user", "100"]);
    let server = env.start();
    let address = server.address();
    let send = |(method, path, status): (&str, &str, u16), count: usize| {
        let mut user = Client::new(address, "admin", PASSWORD);
        for _ in 0..count {
            let response = user
                .send(method, path, &[("Depth", "0")], b"")
                .expect("the server responds");
            assert_eq!(response.status, status, "{method} {path}");
        }
    };
    let delayed = || server.client().metric("larder_requests_delayed_total");
    let listing = ("PROPFIND", "/dav/home/", 207);
    send(listing, 900);
    assert_eq!(delayed(), 0, "1,000 requests are free");
    // After the burst, the limit is 100 requests per second. Check that each kind of request gets
    // delayed, which shows that it counts against the limit.
    for request in [
        listing,
        ("GET", "/remote.php/webdav/", 200),
        ("POST", "/api/sync/upload/0123/chunk/0", 404),
    ] {
        let before = delayed();
        let is_delayed = || {
            // On a busy machine, a single client may not reach the limit.
            std::thread::scope(|scope| {
                for _ in 0..CLIENTS {
                    scope.spawn(|| send(request, 10));
                }
            });
            delayed() > before
        };
        assert!(eventually(is_delayed), "{request:?} has no limit");
    }
    server.stop();
    env.assert_no_panic();
}
