//! Tests OpenID logins against a running server and a small fake provider.

mod browser;
mod provider;

use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use browser::{Browser, PUBLIC_URL, redirect_path};
use provider::{CLIENT, Provider, TokenKey};
use serde_json::{Value, json};

/// The time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 60;
/// The page of the guide that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Returns a test environment whose server uses this provider.
fn env(provider: &Provider, extra_args: &[&str]) -> TestEnv {
    let provider_env = TestEnv::new();
    let [id, secret] = CLIENT;
    let file = provider_env.path("secret");
    std::fs::write(&file, format!("{secret}\n")).expect("the secret is written");
    let file = file.display().to_string();
    provider_env
        .with_args(&[
            "--public-url",
            PUBLIC_URL,
            "--oidc-issuer",
            provider.url(),
            "--oidc-client-id",
            id,
        ])
        .with_args(&["--oidc-client-secret", &file, "--oidc-label", "Club & Co"])
        .with_args(extra_args)
}

/// Returns the browser's logged-in user, or `null`.
fn user(browser: &mut Browser) -> Value {
    let me = browser.open("/api/me");
    if me.status == 401 {
        Value::Null
    } else {
        me.json()["user"].clone()
    }
}

/// Returns a login form body for `admin` with this password.
fn credentials(password: &str) -> String {
    format!("user=admin&password={}&code=", password.replace(' ', "+"))
}

#[test]
fn user_links_a_provider_once_and_then_logs_in_with_it() {
    let provider = Provider::start();
    let env = env(&provider, &[]);
    let server = env.start();
    let mut browser = Browser::new(server.address());
    let offered = browser.open("/api/server").json()["provider"].clone();
    assert_eq!(
        offered,
        json!({ "name": "Club & Co", "url": format!("{PUBLIC_URL}/oidc/start") })
    );
    let offered = browser.open("/api/auth/provider").json();
    assert_eq!(
        offered,
        json!({ "label": "Club & Co", "url": format!("{PUBLIC_URL}/oidc/start") })
    );

    let callback = browser.authorize(&provider, "/dav/home/");
    let link_page = browser.open(&callback);
    assert!(
        link_page.status == 200 && link_page.text().contains("<code>Ann &lt;B&gt;</code>"),
        "{}",
        link_page.text()
    );
    assert!(
        !link_page.text().contains("Sign up"),
        "only the operator adds users"
    );
    assert_eq!(browser.submit(&callback, "name=eve").status, 403);
    assert_eq!(
        browser
            .submit(&callback, &credentials("wrong password"))
            .status,
        403
    );
    assert_eq!(browser.session(), None);
    let linked = browser.submit(&callback, &credentials(PASSWORD));
    assert_eq!(
        (redirect_path(&linked), user(&mut browser)),
        ("/dav/home/".to_owned(), json!("admin"))
    );
    assert_eq!(
        browser.submit(&callback, &credentials(PASSWORD)).status,
        400,
        "the form works once"
    );

    let session = browser
        .session()
        .expect("the caller has a session")
        .to_owned();
    let mut other = Browser::with_session(server.address(), &session);
    for foreign in [
        "//evil.example/x",
        "https://evil.example",
        "/%5Cevil.example",
    ] {
        redirect_path(&other.log_in(&provider, foreign));
    }
    assert_eq!(user(&mut other), "admin");
    assert_ne!(
        other.session(),
        Some(&session[..]),
        "a login never reuses an earlier session"
    );

    let mut admin = server.client();
    let list = admin.ok("GET", "/api/auth/identities", &[], b"").json();
    let id = list["items"][0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    admin.ok("DELETE", &format!("/api/auth/identities/{id}"), &[], b"");
    assert_eq!(
        [user(&mut browser), user(&mut other)],
        [Value::Null, Value::Null]
    );
    let events = env.json(&["admin", "audit"], TIMEOUT_SECS)["events"].clone();
    let names: Vec<&str> = events
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(|event| event["event"].as_str())
        .collect();
    assert!(
        names.contains(&"identity-linked") && names.contains(&"identity-unlinked"),
        "{names:?}"
    );
    for name in names {
        assert!(
            GUIDE.contains(&format!("\n| `{name}` |")),
            "{name} is not in the guide"
        );
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn rejects_invalid_provider_responses() {
    let provider = Provider::start();
    let env = env(&provider, &["--oidc-link-by-email"]);
    let server = env.start();
    env.json(
        &["user", "add", "ann", "--email", "ann@example.com"],
        TIMEOUT_SECS,
    );
    // Unused claims may have any type.
    let verified =
        json!({ "email": "Ann@example.com", "email_verified": true, "acr": 0, "phone_number": 49 });
    let claims = |claims: Value| provider.change(|behavior| behavior.claims = claims);
    let log_in = || {
        let mut browser = Browser::new(server.address());
        let status = browser.log_in(&provider, "/").status;
        assert_eq!(browser.session().is_some(), status == 303);
        (status, user(&mut browser))
    };
    for (claim, value) in [
        ("nonce", json!("another")),
        ("nonce", Value::Null),
        ("aud", json!("another")),
        ("aud", json!(["larder", "another"])),
        ("iss", json!("https://another.example")),
        ("exp", json!(1)),
        ("sub", json!("")),
    ] {
        let mut response = verified.clone();
        response[claim] = value;
        claims(response.clone());
        assert_eq!(log_in(), (403, Value::Null), "{response}");
    }
    // Some providers list several audiences, and name the intended client in `azp`.
    let log_in_with_azp = |azp: &str| {
        let mut response = verified.clone();
        response["aud"] = json!(["larder", "another"]);
        response["azp"] = json!(azp);
        claims(response);
        log_in()
    };
    assert_eq!(log_in_with_azp("another"), (403, Value::Null));
    // If no user matches, the page asks for an account to link.
    for unknown in [
        json!({ "email": "ann@example.com", "email_verified": false }),
        json!({ "email": "ann@example.com" }),
        json!({}),
        json!({ "email": "ben@example.com", "email_verified": true }),
    ] {
        claims(unknown.clone());
        assert_eq!(log_in(), (200, Value::Null), "{unknown}");
    }
    // Some providers return the email address only from the userinfo endpoint.
    claims(json!({}));
    let mut other_subject = verified.clone();
    other_subject["sub"] = json!("another");
    provider.change(|behavior| behavior.userinfo = other_subject);
    assert_eq!(
        log_in(),
        (200, Value::Null),
        "the email address belongs to someone else"
    );
    provider.change(|behavior| behavior.access_token = "x\ny");
    assert_eq!(
        log_in(),
        (403, Value::Null),
        "the token is not a valid header value"
    );
    provider.change(|behavior| behavior.access_token = "x");
    let info = json!({ "email": "Ann@example.com", "email_verified": true });
    provider.change(|behavior| behavior.userinfo = info);
    check_login_is_bound_to_its_browser(&provider, &server);
    assert_eq!(
        [log_in(), log_in_with_azp("larder")],
        [(303, json!("ann")), (303, json!("ann"))]
    );
    env.run(
        &["user", "change", "ann", "--disabled", "true"],
        TIMEOUT_SECS,
    )
    .ok();
    assert_eq!(log_in(), (403, Value::Null));
    server.stop();
    env.assert_no_panic();
}

/// Checks that a login callback works only once, and only in the browser that started the login.
fn check_login_is_bound_to_its_browser(provider: &Provider, server: &Server) {
    let [mut browser, mut other] = [(); 2].map(|()| Browser::new(server.address()));
    let callback = browser.authorize(provider, "/");
    other.authorize(provider, "/");
    assert_eq!(
        other.open(&callback).status,
        400,
        "the login started in another browser"
    );
    let (code, _) = callback.split_once("&state=").expect("the URL has a state");
    assert_eq!(browser.open(&format!("{code}&state=another")).status, 400);
    assert_eq!(browser.open(&callback).status, 303);
    assert_eq!(
        browser.open(&callback).status,
        400,
        "the callback was already used"
    );
    assert_eq!(
        [user(&mut browser), user(&mut other)],
        [json!("ann"), Value::Null]
    );
}

#[test]
fn provider_cannot_redirect_the_server_to_other_urls() {
    if let Some(reason) = missing_requirement(false, &["openssl"]) {
        return skip(&reason);
    }
    let provider = Provider::start();
    let env = env(&provider, &["--oidc-sign-up"]);
    let server = env.start();
    let start = || Browser::new(server.address()).open("/oidc/start").status;
    provider.change(|behavior| behavior.redirects_discovery = true);
    assert_eq!(start(), 503, "redirects are not followed");
    assert_eq!(provider.discovery_requests(), 0);
    let internal_keys = json!({ "jwks_uri": "http://169.254.169.254/keys" });
    provider.change(|behavior| {
        behavior.redirects_discovery = false;
        behavior.discovery = internal_keys;
    });
    // The server retries discovery only after a delay.
    assert!(
        eventually(|| start() == 503 && provider.discovery_requests() > 0),
        "discovery was not retried"
    );
    assert!(
        eventually(|| env.log().contains("169.254.169.254")),
        "the rejection is not in the log"
    );
    provider.change(|behavior| behavior.discovery = json!({}));
    assert!(
        eventually(|| start() == 303),
        "the provider is not used again"
    );

    let mut browser = Browser::new(server.address());
    let callback = browser.authorize(&provider, "/");
    assert!(browser.open(&callback).text().contains("Sign up"));
    assert_eq!(browser.submit(&callback, "name=admin").status, 409);
    redirect_path(&browser.submit(&callback, "name=ben"));
    assert_eq!(user(&mut browser), "ben");
    let key = TokenKey::rsa(&env.path("key"));
    provider.change(|behavior| behavior.key = key);
    let mut later = Browser::new(server.address());
    assert_eq!(
        later.log_in(&provider, "/").status,
        303,
        "the new key is fetched immediately"
    );
    assert_eq!(user(&mut later), "ben");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn applications_can_be_authorized_after_a_provider_login() {
    let provider = Provider::start();
    let env = env(&provider, &["--oidc-link-by-email"]);
    let server = env.start();
    env.json(
        &["user", "add", "ann", "--email", "ann@example.com"],
        TIMEOUT_SECS,
    );
    // Unlike the server's setting, the provider's issuer URL has a trailing slash.
    let issuer = format!("{}/", provider.url());
    let verified = json!({ "iss": issuer, "email": "ann@example.com", "email_verified": true });
    provider.change(|behavior| {
        behavior.claims = verified;
        behavior.discovery = json!({ "issuer": issuer });
    });
    let flow = Client::anonymous(server.address())
        .ok("POST", "/index.php/login/v2", &[], b"")
        .json();
    let page = flow["login"]
        .as_str()
        .and_then(|url| url.strip_prefix(PUBLIC_URL))
        .expect("the page is below the public URL");
    let mut browser = Browser::new(server.address());
    assert!(
        browser
            .open(page)
            .text()
            .contains(&format!("/oidc/start?to={page}\""))
    );
    assert_eq!(redirect_path(&browser.log_in(&provider, page)), page);
    let html = browser.open(page).text();
    assert!(
        html.contains("<button>Allow access as ann</button>"),
        "{html}"
    );
    let token = html
        .split("name=\"csrf_token\" value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next());
    let token = token.expect("the token is created").to_owned();
    assert_eq!(browser.submit(page, "csrf_token=another").status, 403);
    assert_eq!(
        browser.submit(page, &format!("csrf_token={token}")).status,
        200
    );
    let poll = format!(
        "token={}",
        flow["poll"]["token"].as_str().expect("there is a token")
    );
    let mut client = Client::anonymous(server.address());
    let granted = client.ok("POST", "/index.php/login/v2/poll", &[], poll.as_bytes());
    let password = granted.json()["appPassword"]
        .as_str()
        .expect("there is a password")
        .to_owned();
    Client::new(server.address(), "ann", &password).ok("PROPFIND", "/dav/", &[("Depth", "0")], b"");

    let url = format!("http://{}", server.address());
    let stderr = env.path("said");
    let mut command = env.command(&["login", "--browser", "--device", "laptop", &url]);
    let device = LineProcess::start(
        command.stderr(std::fs::File::create(&stderr).expect("the file is created")),
    );
    let page = || {
        let stderr = std::fs::read_to_string(&stderr).expect("the file is text");
        stderr
            .lines()
            .find_map(|line| line.strip_prefix(PUBLIC_URL))
            .map(str::to_owned)
    };
    assert!(
        eventually(|| page().is_some_and(|page| page.len() > 60)),
        "no page is shown"
    );
    let page = page().expect("the page arrives");
    assert!(browser.open(&page).text().contains("<code>laptop</code>"));
    assert_eq!(
        browser.submit(&page, &format!("csrf_token={token}")).status,
        200
    );
    assert!(device.exit_status().success());
    let devices = env.json(&["access", "list"], TIMEOUT_SECS);
    assert!(devices.to_string().contains("laptop"), "{devices}");
    server.stop();
    env.assert_no_panic();
}
