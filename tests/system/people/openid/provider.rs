//! A small fake OpenID provider. It asks for no password, and logs in whichever user the test has
//! chosen.

use crate::support::process;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use larder_drive::Clock;
use parking_lot::Mutex;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

/// The server's client id and client secret.
pub const CLIENT: [&str; 2] = ["larder", "s&cret"];

/// The id of the person who logs in.
const SUBJECT: &str = "42";

/// How the provider behaves.
pub struct Behavior {
    /// Claims that extend or override the defaults in ID tokens. `null` omits a claim.
    pub claims: Value,
    /// Overrides for the userinfo response, in the same form.
    pub userinfo: Value,
    /// The access token that the server uses to request the userinfo.
    pub access_token: &'static str,
    /// Overrides for the discovery document, in the same form.
    pub discovery: Value,
    /// True if requests for the discovery document are redirected to another URL.
    pub redirects_discovery: bool,
    /// The key that signs ID tokens.
    pub key: TokenKey,
}

/// A key pair, and its public key as a JWK.
pub struct TokenKey {
    pair: KeyPair,
    public: Value,
}

/// A login whose authorization code the server has not redeemed yet.
struct PendingLogin {
    nonce: String,
    challenge: String,
}

struct State {
    url: String,
    behavior: Mutex<Behavior>,
    pending: Mutex<HashMap<String, PendingLogin>>,
    /// How often the discovery document was fetched.
    discovery_requests: Mutex<usize>,
}

/// A running provider.
pub struct Provider {
    address: SocketAddr,
    state: Arc<State>,
}

impl TokenKey {
    /// Generates an Ed25519 key.
    pub fn ed25519() -> TokenKey {
        let pair = KeyPair::generate_for(&PKCS_ED25519).expect("the key is made");
        let x = URL_SAFE_NO_PAD.encode(pair.public_key_raw());
        let public = json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "1", "x": x });
        TokenKey { pair, public }
    }

    /// Generates a 2048-bit RSA key with openssl, and stores it in `file`.
    pub fn rsa(file: &Path) -> TokenKey {
        let path = file.display().to_string();
        let kind = [
            "genpkey",
            "-algorithm",
            "RSA",
            "-pkeyopt",
            "rsa_keygen_bits:2048",
        ];
        process::ok("openssl", &[&kind[..], &["-out", &path]].concat(), 60);
        let private = std::fs::read_to_string(file).expect("the key was written");
        let pair = KeyPair::from_pem(&private).expect("the key is made");
        // The public key is a DER sequence of two integers, the modulus (257 bytes) and the
        // exponent. Source: RFC 8017, appendix A.1.1.
        let [n, e] =
            [9..265, 267..270].map(|part| URL_SAFE_NO_PAD.encode(&pair.public_key_raw()[part]));
        let public = json!({ "kty": "RSA", "alg": "RS256", "kid": "2", "n": n, "e": e });
        TokenKey { pair, public }
    }

    /// Returns a signed token. Source: RFC 7515 § 3.1.
    fn token(&self, claims: &Value) -> String {
        let header = json!({ "typ": "JWT", "alg": self.public["alg"], "kid": self.public["kid"] });
        let parts = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let text = parts.join(".");
        let signature = self.pair.sign(text.as_bytes()).expect("the text is signed");
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

impl Provider {
    /// Starts a provider on a port of its own.
    pub fn start() -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("the address is bound");
        let behavior = Behavior {
            claims: json!({}),
            userinfo: json!({}),
            access_token: "x",
            discovery: json!({}),
            redirects_discovery: false,
            key: TokenKey::ed25519(),
        };
        let state = Arc::new(State {
            url: format!("http://{address}"),
            behavior: Mutex::new(behavior),
            pending: Mutex::default(),
            discovery_requests: Mutex::default(),
        });
        let serving = state.clone();
        // The thread runs until the test program exits.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                // A client may disconnect early.
                let _ = serving.serve(stream);
            }
        });
        Provider { address, state }
    }

    /// Returns the provider's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the provider's URL.
    pub fn url(&self) -> &str {
        &self.state.url
    }

    /// Changes the provider's behavior.
    pub fn change(&self, change: impl FnOnce(&mut Behavior)) {
        change(&mut self.state.behavior.lock());
    }

    /// Returns how often the discovery document was fetched.
    pub fn discovery_requests(&self) -> usize {
        *self.state.discovery_requests.lock()
    }
}

impl State {
    /// Handles one request.
    fn serve(&self, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        let field = |name: &str| {
            let mut fields = head.lines().filter_map(|line| line.split_once(": "));
            fields
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value.to_owned())
        };
        let length = field("content-length")
            .and_then(|length| length.parse().ok())
            .unwrap_or(0);
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        let target = head.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (status, location, content) = match path {
            "/.well-known/openid-configuration" if self.behavior.lock().redirects_discovery => {
                (302, format!("{}/moved", self.url), json!({}))
            }
            "/.well-known/openid-configuration" | "/moved" => {
                (200, String::new(), self.discovery_document())
            }
            "/keys" => {
                let keys = json!({ "keys": [self.behavior.lock().key.public] });
                (200, String::new(), keys)
            }
            "/info" => {
                let info = merged(json!({ "sub": SUBJECT }), &self.behavior.lock().userinfo);
                (200, String::new(), info)
            }
            "/authorize" => (302, self.authorize(&fields(query)), json!({})),
            "/token" => {
                let form = fields(&String::from_utf8_lossy(&body));
                let tokens = self.redeem_code(&form, &field("authorization").unwrap_or_default());
                tokens.map_or(
                    (400, String::new(), json!({ "error": "invalid_grant" })),
                    |tokens| (200, String::new(), tokens),
                )
            }
            _ => (404, String::new(), json!({})),
        };
        let content = content.to_string();
        let length = content.len();
        let response = format!(
            "HTTP/1.1 {status} x\r\nLocation: {location}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\nConnection: close\r\n\r\n{content}"
        );
        stream.get_mut().write_all(response.as_bytes())
    }

    fn discovery_document(&self) -> Value {
        *self.discovery_requests.lock() += 1;
        let url = &self.url;
        let defaults = json!({
            "issuer": url,
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "userinfo_endpoint": format!("{url}/info"),
            "jwks_uri": format!("{url}/keys"),
            "response_types_supported": ["code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256", "EdDSA"],
        });
        merged(defaults, &self.behavior.lock().discovery)
    }

    /// Logs a browser in. Returns the callback URL to redirect it to.
    fn authorize(&self, params: &HashMap<String, String>) -> String {
        assert_eq!(
            (
                &params["response_type"][..],
                &params["code_challenge_method"][..]
            ),
            ("code", "S256")
        );
        let mut pending = self.pending.lock();
        let code = format!("code {}", params["state"]);
        let [nonce, challenge] = ["nonce", "code_challenge"].map(|name| params[name].clone());
        pending.insert(code.clone(), PendingLogin { nonce, challenge });
        format!(
            "{}?code={}&state={}",
            params["redirect_uri"],
            code.replace(' ', "%20"),
            params["state"]
        )
    }

    /// Redeems an authorization code. Returns `None` unless the code, the client credentials and
    /// the PKCE verifier are valid.
    fn redeem_code(&self, form: &HashMap<String, String>, authorization: &str) -> Option<Value> {
        let [id, secret] = CLIENT;
        // The client id and secret are each percent-encoded before they are joined. Source:
        // RFC 6749 § 2.3.1.
        let expected = format!("{id}:{}", secret.replace('&', "%26"));
        let is_known_client = authorization == format!("Basic {}", STANDARD.encode(expected));
        let PendingLogin { nonce, challenge } = self.pending.lock().remove(form.get("code")?)?;
        let proof = URL_SAFE_NO_PAD.encode(Sha256::digest(form.get("code_verifier")?));
        if !is_known_client || proof != challenge {
            return None;
        }
        let now = Clock::system().now().secs();
        let defaults = json!({
            "iss": self.url,
            "sub": SUBJECT,
            "aud": id,
            "iat": now,
            "exp": now + 300,
            "nonce": nonce,
            "preferred_username": "Ann <B>",
        });
        let behavior = self.behavior.lock();
        let token = behavior.key.token(&merged(defaults, &behavior.claims));
        let access = behavior.access_token;
        // Some providers send `expires_in` as a string.
        Some(
            json!({ "access_token": access, "token_type": "Bearer", "expires_in": "300", "id_token": token }),
        )
    }
}

/// Returns `defaults` with the fields of `changes`, and without the fields that are `null` there.
fn merged(mut defaults: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().expect("there is an object") {
        defaults[name] = value.clone();
    }
    defaults
        .as_object_mut()
        .expect("there is an object")
        .retain(|_, value| !value.is_null());
    defaults
}

/// Returns the fields of a form or a query.
fn fields(text: &str) -> HashMap<String, String> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        let bytes =
            larder_core::percent::decoded(text.as_bytes()).expect("the field is percent-encoded");
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (decode(name), decode(value)))
        .collect()
}
