//! Log-ins with an OpenID provider, at a running server and a small provider.

mod browser;
mod provider;

use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, Place, Server};
use crate::support::{lacking, skip, soon};
use browser::{Browser, PUBLIC, own_path};
use provider::{CLIENT, Provider, SignKey};
use serde_json::{Value, json};

/// The time limit of a command, in seconds.
const LIMIT_S: u64 = 60;
/// The page of the guide that lists the events of the audit log.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Returns a place whose server has this provider.
fn place(provider: &Provider, more: &[&str]) -> Place {
    let place = Place::new();
    let [id, secret] = CLIENT;
    let file = place.path("secret");
    std::fs::write(&file, format!("{secret}\n")).expect("the secret is written");
    let file = file.display().to_string();
    place
        .with(&["--public-url", PUBLIC, "--oidc-issuer", provider.url(), "--oidc-client-id", id])
        .with(&["--oidc-client-secret", &file, "--oidc-label", "Club & Co"])
        .with(more)
}

/// Returns the user who is logged in in a browser, or `null`.
fn user(browser: &mut Browser) -> Value {
    let me = browser.open("/api/me");
    if me.status == 401 { Value::Null } else { me.json()["user"].clone() }
}

/// Returns the form with this password of `admin`.
fn credentials(password: &str) -> String {
    format!("user=admin&password={}&code=", password.replace(' ', "+"))
}

#[test]
fn a_user_links_a_provider_once_and_then_logs_in_there() {
    let provider = Provider::start();
    let place = place(&provider, &[]);
    let server = place.start();
    let mut browser = Browser::new(server.address());
    let offered = browser.open("/api/server").json()["provider"].clone();
    assert_eq!(offered, json!({ "name": "Club & Co", "url": format!("{PUBLIC}/oidc/start") }));
    let offered = browser.open("/api/auth/provider").json();
    assert_eq!(offered, json!({ "label": "Club & Co", "url": format!("{PUBLIC}/oidc/start") }));

    let back = browser.leave(&provider, "/dav/home/");
    let asked = browser.open(&back);
    assert!(asked.status == 200 && asked.text().contains("<code>Ann &lt;B&gt;</code>"), "{}", asked.text());
    assert!(!asked.text().contains("Sign up"), "only the operator adds users");
    assert_eq!(browser.submit(&back, "name=eve").status, 403);
    assert_eq!(browser.submit(&back, &credentials("wrong password")).status, 403);
    assert_eq!(browser.session(), None);
    let linked = browser.submit(&back, &credentials(PASSWORD));
    assert_eq!((own_path(&linked), user(&mut browser)), ("/dav/home/".to_owned(), json!("admin")));
    assert_eq!(browser.submit(&back, &credentials(PASSWORD)).status, 400, "the form works once");

    let own = browser.session().expect("the caller has a session").to_owned();
    let mut other = Browser::with_session(server.address(), &own);
    for foreign in ["//evil.example/x", "https://evil.example", "/%5Cevil.example"] {
        own_path(&other.log_in(&provider, foreign));
    }
    assert_eq!(user(&mut other), "admin");
    assert_ne!(other.session(), Some(&own[..]), "a log-in continues no earlier session");

    let mut admin = server.client();
    let list = admin.ok("GET", "/api/auth/identities", &[], b"").json();
    let id = list["items"][0]["id"].as_str().expect("there is an id").to_owned();
    admin.ok("DELETE", &format!("/api/auth/identities/{id}"), &[], b"");
    assert_eq!([user(&mut browser), user(&mut other)], [Value::Null, Value::Null]);
    let events = place.json(&["admin", "audit"], LIMIT_S)["events"].clone();
    let names: Vec<&str> = events
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(|event| event["event"].as_str())
        .collect();
    assert!(names.contains(&"identity-linked") && names.contains(&"identity-unlinked"), "{names:?}");
    for name in names {
        assert!(GUIDE.contains(&format!("\n| `{name}` |")), "{name} is not in the guide");
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn only_the_expected_answer_of_a_provider_logs_in() {
    let provider = Provider::start();
    let place = place(&provider, &["--oidc-link-by-email"]);
    let server = place.start();
    place.json(&["user", "add", "ann", "--email", "ann@example.com"], LIMIT_S);
    // Claims that no one needs may have any type.
    let verified =
        json!({ "email": "Ann@example.com", "email_verified": true, "acr": 0, "phone_number": 49 });
    let claims = |claims: Value| provider.change(|behaviour| behaviour.claims = claims);
    let log_in = || {
        let mut browser = Browser::new(server.address());
        let status = browser.log_in(&provider, "/").status;
        assert_eq!(browser.session().is_some(), status == 303);
        (status, user(&mut browser))
    };
    for (wrong, value) in [
        ("nonce", json!("another")),
        ("nonce", Value::Null),
        ("aud", json!("another")),
        ("aud", json!(["larder", "another"])),
        ("iss", json!("https://another.example")),
        ("exp", json!(1)),
        ("sub", json!("")),
    ] {
        let mut answer = verified.clone();
        answer[wrong] = value;
        claims(answer.clone());
        assert_eq!(log_in(), (403, Value::Null), "{answer}");
    }
    // Some providers name further programs, and the one that the token is for.
    let for_several = |program: &str| {
        let mut answer = verified.clone();
        answer["aud"] = json!(["larder", "another"]);
        answer["azp"] = json!(program);
        claims(answer);
        log_in()
    };
    assert_eq!(for_several("another"), (403, Value::Null));
    // Without a user, the page asks for one.
    for unknown in [
        json!({ "email": "ann@example.com", "email_verified": false }),
        json!({ "email": "ann@example.com" }),
        json!({}),
        json!({ "email": "ben@example.com", "email_verified": true }),
    ] {
        claims(unknown.clone());
        assert_eq!(log_in(), (200, Value::Null), "{unknown}");
    }
    // Some providers say the address only when they are asked for it.
    claims(json!({}));
    let mut of_another = verified.clone();
    of_another["sub"] = json!("another");
    provider.change(|behaviour| behaviour.info = of_another);
    assert_eq!(log_in(), (200, Value::Null), "it is the address of another person");
    provider.change(|behaviour| behaviour.access_token = "x\ny");
    assert_eq!(log_in(), (403, Value::Null), "the token fits into no request");
    provider.change(|behaviour| behaviour.access_token = "x");
    let info = json!({ "email": "Ann@example.com", "email_verified": true });
    provider.change(|behaviour| behaviour.info = info);
    check_that_a_log_in_belongs_to_its_browser(&provider, &server);
    assert_eq!([log_in(), for_several("larder")], [(303, json!("ann")), (303, json!("ann"))]);
    place.run(&["user", "change", "ann", "--disabled", "true"], LIMIT_S).ok();
    assert_eq!(log_in(), (403, Value::Null));
    server.stop();
    place.assert_no_panic();
}

/// Checks that the answer to a log-in works once, and in the browser that began it only.
fn check_that_a_log_in_belongs_to_its_browser(provider: &Provider, server: &Server) {
    let [mut browser, mut other] = [(); 2].map(|()| Browser::new(server.address()));
    let back = browser.leave(provider, "/");
    other.leave(provider, "/");
    assert_eq!(other.open(&back).status, 400, "it began in another browser");
    let (code, _) = back.split_once("&state=").expect("the address has a state");
    assert_eq!(browser.open(&format!("{code}&state=another")).status, 400);
    assert_eq!(browser.open(&back).status, 303);
    assert_eq!(browser.open(&back).status, 400, "it was used");
    assert_eq!([user(&mut browser), user(&mut other)], [json!("ann"), Value::Null]);
}

#[test]
fn a_provider_leads_the_server_nowhere_else() {
    if let Some(why) = lacking(false, &["openssl"]) {
        return skip(&why);
    }
    let provider = Provider::start();
    let place = place(&provider, &["--oidc-sign-up"]);
    let server = place.start();
    let start = || Browser::new(server.address()).open("/oidc/start").status;
    provider.change(|behaviour| behaviour.has_moved = true);
    assert_eq!(start(), 503, "no redirection is followed");
    assert_eq!(provider.descriptions(), 0);
    let inner = json!({ "jwks_uri": "http://169.254.169.254/keys" });
    provider.change(|behaviour| {
        behaviour.has_moved = false;
        behaviour.description = inner;
    });
    // The next question follows after a pause.
    assert!(soon(|| start() == 503 && provider.descriptions() > 0), "the provider was not asked again");
    assert!(soon(|| place.log().contains("169.254.169.254")), "the refusal is not in the log");
    provider.change(|behaviour| behaviour.description = json!({}));
    assert!(soon(|| start() == 303), "the provider is not used again");

    let mut browser = Browser::new(server.address());
    let back = browser.leave(&provider, "/");
    assert!(browser.open(&back).text().contains("Sign up"));
    assert_eq!(browser.submit(&back, "name=admin").status, 409);
    own_path(&browser.submit(&back, "name=ben"));
    assert_eq!(user(&mut browser), "ben");
    let key = SignKey::rsa(&place.path("key"));
    provider.change(|behaviour| behaviour.key = key);
    let mut later = Browser::new(server.address());
    assert_eq!(later.log_in(&provider, "/").status, 303, "the new key is read at once");
    assert_eq!(user(&mut later), "ben");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn programs_get_access_after_a_log_in_with_a_provider() {
    let provider = Provider::start();
    let place = place(&provider, &["--oidc-link-by-email"]);
    let server = place.start();
    place.json(&["user", "add", "ann", "--email", "ann@example.com"], LIMIT_S);
    // Unlike the settings of the server, it ends its URL with a slash.
    let issuer = format!("{}/", provider.url());
    let verified = json!({ "iss": issuer, "email": "ann@example.com", "email_verified": true });
    provider.change(|behaviour| {
        behaviour.claims = verified;
        behaviour.description = json!({ "issuer": issuer });
    });
    let begun = Client::anonymous(server.address()).ok("POST", "/index.php/login/v2", &[], b"").json();
    let page = begun["login"]
        .as_str()
        .and_then(|url| url.strip_prefix(PUBLIC))
        .expect("the page is below the public URL");
    let mut browser = Browser::new(server.address());
    assert!(browser.open(page).text().contains(&format!("/oidc/start?to={page}\"")));
    assert_eq!(own_path(&browser.log_in(&provider, page)), page);
    let shown = browser.open(page).text();
    assert!(shown.contains("<button>Allow access as ann</button>"), "{shown}");
    let token = shown.split("name=\"csrf_token\" value=\"").nth(1).and_then(|rest| rest.split('"').next());
    let token = token.expect("the token is made").to_owned();
    assert_eq!(browser.submit(page, "csrf_token=another").status, 403);
    assert_eq!(browser.submit(page, &format!("csrf_token={token}")).status, 200);
    let poll = format!("token={}", begun["poll"]["token"].as_str().expect("there is a token"));
    let mut program = Client::anonymous(server.address());
    let granted = program.ok("POST", "/index.php/login/v2/poll", &[], poll.as_bytes());
    let password = granted.json()["appPassword"].as_str().expect("there is a password").to_owned();
    Client::new(server.address(), "ann", &password).ok("PROPFIND", "/dav/", &[("Depth", "0")], b"");

    let url = format!("http://{}", server.address());
    let said = place.path("said");
    let mut command = place.command(&["login", "--browser", "--device", "laptop", &url]);
    let device =
        LineProcess::start(command.stderr(std::fs::File::create(&said).expect("the file is created")));
    let page = || {
        let said = std::fs::read_to_string(&said).expect("the file is text");
        said.lines().find_map(|line| line.strip_prefix(PUBLIC)).map(str::to_owned)
    };
    assert!(soon(|| page().is_some_and(|page| page.len() > 60)), "no page is shown");
    let page = page().expect("the page arrives");
    assert!(browser.open(&page).text().contains("<code>laptop</code>"));
    assert_eq!(browser.submit(&page, &format!("csrf_token={token}")).status, 200);
    assert!(device.ended().success());
    let devices = place.json(&["access", "list"], LIMIT_S);
    assert!(devices.to_string().contains("laptop"), "{devices}");
    server.stop();
    place.assert_no_panic();
}
