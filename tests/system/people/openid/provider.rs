//! A small OpenID provider. It asks for no password, and logs in the person that the test has chosen.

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

/// What the server is called here, and the secret that it has.
pub const CLIENT: [&str; 2] = ["larder", "s&cret"];

/// The id of the person who logs in.
const PERSON: &str = "42";

/// How the provider behaves.
pub struct Behaviour {
    /// What tokens say, besides or in place of what is usual. `null` leaves a claim out.
    pub claims: Value,
    /// What the provider says about the person besides, in the same form.
    pub info: Value,
    /// The token with which the server may ask for that.
    pub access_token: &'static str,
    /// The same for the description of the provider.
    pub description: Value,
    /// True if its description has moved to another address.
    pub has_moved: bool,
    /// The key with which it signs.
    pub key: SignKey,
}

/// A key, and its public part as others read it.
pub struct SignKey {
    pair: KeyPair,
    public: Value,
}

/// A log-in whose result the server has not asked for yet.
struct Begun {
    nonce: String,
    challenge: String,
}

struct State {
    url: String,
    behaviour: Mutex<Behaviour>,
    begun: Mutex<HashMap<String, Begun>>,
    /// How often its description was read.
    descriptions: Mutex<usize>,
}

/// A running provider.
pub struct Provider {
    address: SocketAddr,
    state: Arc<State>,
}

impl SignKey {
    /// Makes a key for Ed25519.
    pub fn ed25519() -> SignKey {
        let pair = KeyPair::generate_for(&PKCS_ED25519).expect("the key is made");
        let x = URL_SAFE_NO_PAD.encode(pair.public_key_raw());
        let public = json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "1", "x": x });
        SignKey { pair, public }
    }

    /// Makes a key for RSA of 2048 bits, with openssl. `file` is a place for it.
    pub fn rsa(file: &Path) -> SignKey {
        let path = file.display().to_string();
        let kind = ["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
        process::ok("openssl", &[&kind[..], &["-out", &path]].concat(), 60);
        let private = std::fs::read_to_string(file).expect("the key was written");
        let pair = KeyPair::from_pem(&private).expect("the key is made");
        // A sequence of two integers, the first of which has 257 bytes. Source: RFC 8017, appendix A.1.1.
        let [n, e] = [9..265, 267..270].map(|part| URL_SAFE_NO_PAD.encode(&pair.public_key_raw()[part]));
        let public = json!({ "kty": "RSA", "alg": "RS256", "kid": "2", "n": n, "e": e });
        SignKey { pair, public }
    }

    /// Returns a signed token. Source: RFC 7515 § 3.1.
    fn token(&self, claims: &Value) -> String {
        let head = json!({ "typ": "JWT", "alg": self.public["alg"], "kid": self.public["kid"] });
        let parts = [&head, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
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
        let behaviour = Behaviour {
            claims: json!({}),
            info: json!({}),
            access_token: "x",
            description: json!({}),
            has_moved: false,
            key: SignKey::ed25519(),
        };
        let state = Arc::new(State {
            url: format!("http://{address}"),
            behaviour: Mutex::new(behaviour),
            begun: Mutex::default(),
            descriptions: Mutex::default(),
        });
        let serving = state.clone();
        // The thread runs until the test program exits.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                // A client may leave early.
                let _ = serving.serve(stream);
            }
        });
        Provider { address, state }
    }

    /// Returns the address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns its URL.
    pub fn url(&self) -> &str {
        &self.state.url
    }

    /// Changes how it behaves.
    pub fn change(&self, change: impl FnOnce(&mut Behaviour)) {
        change(&mut self.state.behaviour.lock());
    }

    /// Returns how often its description was read.
    pub fn descriptions(&self) -> usize {
        *self.state.descriptions.lock()
    }
}

impl State {
    /// Answers one request.
    fn serve(&self, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        let field = |name: &str| {
            let mut fields = head.lines().filter_map(|line| line.split_once(": "));
            fields.find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned())
        };
        let length = field("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        let target = head.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (status, location, content) = match path {
            "/.well-known/openid-configuration" if self.behaviour.lock().has_moved => {
                (302, format!("{}/moved", self.url), json!({}))
            }
            "/.well-known/openid-configuration" | "/moved" => (200, String::new(), self.description()),
            "/keys" => {
                let keys = json!({ "keys": [self.behaviour.lock().key.public] });
                (200, String::new(), keys)
            }
            "/info" => {
                let info = merged(json!({ "sub": PERSON }), &self.behaviour.lock().info);
                (200, String::new(), info)
            }
            "/authorize" => (302, self.begin(&fields(query)), json!({})),
            "/token" => {
                let sent = fields(&String::from_utf8_lossy(&body));
                let tokens = self.tokens(&sent, &field("authorization").unwrap_or_default());
                tokens.map_or((400, String::new(), json!({ "error": "invalid_grant" })), |tokens| {
                    (200, String::new(), tokens)
                })
            }
            _ => (404, String::new(), json!({})),
        };
        let content = content.to_string();
        let length = content.len();
        let answer = format!(
            "HTTP/1.1 {status} x\r\nLocation: {location}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\nConnection: close\r\n\r\n{content}"
        );
        stream.get_mut().write_all(answer.as_bytes())
    }

    fn description(&self) -> Value {
        *self.descriptions.lock() += 1;
        let url = &self.url;
        let usual = json!({
            "issuer": url,
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "userinfo_endpoint": format!("{url}/info"),
            "jwks_uri": format!("{url}/keys"),
            "response_types_supported": ["code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256", "EdDSA"],
        });
        merged(usual, &self.behaviour.lock().description)
    }

    /// Logs a browser in. Returns the address to which it goes back.
    fn begin(&self, asked: &HashMap<String, String>) -> String {
        assert_eq!((&asked["response_type"][..], &asked["code_challenge_method"][..]), ("code", "S256"));
        let mut begun = self.begun.lock();
        let code = format!("code {}", asked["state"]);
        let [nonce, challenge] = ["nonce", "code_challenge"].map(|name| asked[name].clone());
        begun.insert(code.clone(), Begun { nonce, challenge });
        format!("{}?code={}&state={}", asked["redirect_uri"], code.replace(' ', "%20"), asked["state"])
    }

    /// Returns the result of a log-in, if the server that began it asks for it.
    fn tokens(&self, sent: &HashMap<String, String>, authorization: &str) -> Option<Value> {
        let [id, secret] = CLIENT;
        // Source: RFC 6749 § 2.3.1, which encodes both parts before they are joined.
        let expected = format!("{id}:{}", secret.replace('&', "%26"));
        let is_known = authorization == format!("Basic {}", STANDARD.encode(expected));
        let Begun { nonce, challenge } = self.begun.lock().remove(sent.get("code")?)?;
        let proof = URL_SAFE_NO_PAD.encode(Sha256::digest(sent.get("code_verifier")?));
        if !is_known || proof != challenge {
            return None;
        }
        let now = Clock::system().now().secs();
        let usual = json!({
            "iss": self.url,
            "sub": PERSON,
            "aud": id,
            "iat": now,
            "exp": now + 300,
            "nonce": nonce,
            "preferred_username": "Ann <B>",
        });
        let behaviour = self.behaviour.lock();
        let token = behaviour.key.token(&merged(usual, &behaviour.claims));
        let access = behaviour.access_token;
        // Some providers write the time as text.
        Some(
            json!({ "access_token": access, "token_type": "Bearer", "expires_in": "300", "id_token": token }),
        )
    }
}

/// Returns `usual` with the fields of `changes`, and without those that are `null` there.
fn merged(mut usual: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().expect("there is an object") {
        usual[name] = value.clone();
    }
    usual.as_object_mut().expect("there is an object").retain(|_, value| !value.is_null());
    usual
}

/// Returns the fields of a form or a query.
fn fields(text: &str) -> HashMap<String, String> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        let bytes = larder_core::percent::decoded(text.as_bytes()).expect("the field is percent-encoded");
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}
