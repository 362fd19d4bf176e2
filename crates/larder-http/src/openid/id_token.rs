//! Checks the ID token of a log-in, which says who has logged in.
//!
//! Only claims that matter here are read. Some providers write others in types of their own, such as a number
//! for a telephone number, and `openidconnect` would refuse the whole token.
//!
//! Sources: OpenID Connect Core 1.0 § 2 and § 3.1.3.7; RFC 7515 § 4.1 and § 5.2.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openidconnect::core::{CoreJwsSigningAlgorithm as Algorithm, CoreProviderMetadata};
use openidconnect::{ClientId, JsonWebKey, JsonWebKeyId, Nonce};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// Signatures that only the provider can make. The others need the secret of this server, or none at all.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

/// What a valid token is for.
pub(crate) struct TokenPurpose<'a> {
    /// Has the keys of the provider.
    pub provider: &'a CoreProviderMetadata,
    /// The id of this server.
    pub client_id: &'a ClientId,
    /// Was sent when the log-in began.
    pub nonce: &'a Nonce,
    /// Unix time in seconds.
    pub now_s: i64,
}

/// Why a token is refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenFault {
    /// No known key has signed it. The provider may have new ones.
    Unsigned,
    /// It is for something else, or damaged.
    Invalid(&'static str),
}

impl TokenFault {
    /// Returns the reason as text.
    pub(crate) fn what(&self) -> &'static str {
        match self {
            Self::Unsigned => "no key of the provider has signed the token",
            Self::Invalid(why) => why,
        }
    }
}

/// What a token says about a person.
#[derive(Debug, Deserialize)]
pub(crate) struct Person {
    /// The id at the provider.
    #[serde(rename = "sub")]
    pub subject: String,
    #[serde(default)]
    email: Value,
    #[serde(default)]
    email_verified: Value,
    #[serde(default)]
    preferred_username: Value,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    aud: Value,
    #[serde(default)]
    azp: Value,
    exp: f64,
    #[serde(default)]
    nonce: Value,
    #[serde(flatten)]
    person: Person,
}

/// The head of a signed token.
#[derive(Deserialize)]
struct Head {
    alg: Algorithm,
    kid: Option<JsonWebKeyId>,
    /// Extensions that a reader must know.
    crit: Option<IgnoredAny>,
}

impl Person {
    /// Returns the e-mail address, verified or not.
    pub(crate) fn email(&self) -> Option<&str> {
        self.email.as_str()
    }

    /// Returns true if the provider has verified the address.
    pub(crate) fn has_verified_email(&self) -> bool {
        // Some providers write it as text.
        self.email_verified == true || self.email_verified == "true"
    }

    /// Returns the name that the person uses at the provider.
    pub(crate) fn name(&self) -> Option<&str> {
        self.preferred_username.as_str()
    }
}

impl TokenPurpose<'_> {
    /// Returns the person whom `token` names.
    ///
    /// # Errors
    /// The reason for refusing the token.
    pub(crate) fn person(&self, token: &str) -> Result<Person, TokenFault> {
        let damaged = || TokenFault::Invalid("the token is damaged");
        let (signed, signature) = token.rsplit_once('.').ok_or_else(damaged)?;
        let (head, claims) = signed.split_once('.').ok_or_else(damaged)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| damaged())?;
        let Head { alg, kid, crit } = decoded(head).ok_or_else(damaged)?;
        if !ALGORITHMS.contains(&alg) || crit.is_some() {
            return Err(TokenFault::Invalid("the signature of the token has another form"));
        }
        let keys = self.provider.jwks().keys().iter();
        let mut keys = keys.filter(|key| kid.is_none() || key.key_id() == kid.as_ref());
        if !keys.any(|key| key.verify_signature(&alg, signed.as_bytes(), &signature).is_ok()) {
            return Err(TokenFault::Unsigned);
        }
        let claims: Claims = decoded(claims).ok_or(TokenFault::Invalid("the token lacks a claim"))?;
        match self.other_purpose(&claims) {
            Some(why) => Err(TokenFault::Invalid(why)),
            None => Ok(claims.person),
        }
    }

    /// Returns what the claims of a token are for, if that is something else.
    fn other_purpose(&self, claims: &Claims) -> Option<&'static str> {
        let own = self.client_id.as_str();
        let is_own = match &claims.aud {
            // With several audiences, another claim names the program for which the provider has made it.
            Value::Array(all) if all.len() > 1 => all.iter().any(|one| one == own) && claims.azp == own,
            Value::Array(all) => all.iter().any(|one| one == own),
            one => one == own,
        };
        if !is_own {
            Some("the token is for another program")
        } else if claims.iss != self.provider.issuer().as_str() {
            Some("the token is from another provider")
        } else if claims.nonce != self.nonce.secret().as_str() {
            Some("the token is for another log-in")
        } else if claims.exp <= self.now_s as f64 {
            Some("the token has expired")
        } else {
            None
        }
    }
}

fn decoded<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_token_panics() {
        let head = r#"{"alg":"RS256","kid":"1","typ":"JWT"}"#;
        let claims =
            r#"{"iss":"https://id.example","sub":"7","aud":["larder"],"exp":2000000000,"nonce":"n"}"#;
        let metadata = r#"{"issuer":"https://id.example","authorization_endpoint":"https://id.example/a",
            "jwks_uri":"https://id.example/k","response_types_supported":["code"],
            "subject_types_supported":["public"],"id_token_signing_alg_values_supported":["RS256"]}"#;
        let provider = serde_json::from_str(metadata).expect("the description is valid");
        let (client_id, nonce) = (ClientId::new("larder".to_owned()), Nonce::new("n".to_owned()));
        let purpose = TokenPurpose { provider: &provider, client_id: &client_id, nonce: &nonce, now_s: 0 };
        fuzz(&[head, claims], |json| {
            let part = URL_SAFE_NO_PAD.encode(json);
            let known = URL_SAFE_NO_PAD.encode(head);
            assert!(purpose.person(&format!("{part}.{part}.{part}")).is_err());
            assert_eq!(purpose.person(&format!("{known}.{part}.{part}")).err(), Some(TokenFault::Unsigned));
            if let Some(claims) = decoded::<Claims>(&part) {
                let _ = purpose.other_purpose(&claims);
            }
        });
    }
}
