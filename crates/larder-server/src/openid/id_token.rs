//! Validates what a provider says about the person who logged in: the ID token, and the UserInfo
//! response.
//!
//! Only the claims that Larder needs are read, because some providers give others unusual types,
//! such as a number for a phone number. Section numbers refer to OpenID Connect Core 1.0.

use super::jws::{KeySet, TokenError};
use serde_json::Value;

/// The maximum length of a subject identifier (§ 2).
const MAX_SUBJECT_BYTES: usize = 255;

/// Validates tokens against the expected issuer, keys and client.
pub(super) struct TokenValidator<'a> {
    pub issuer: &'a str,
    pub keys: &'a KeySet,
    pub client_id: &'a str,
}

/// What a provider says about a person (§ 5.1).
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Person {
    /// The person's unique ID at the provider.
    pub subject: String,
    pub email: Option<String>,
    pub is_email_verified: bool,
    /// The user name at the provider.
    pub name: Option<String>,
}

impl TokenValidator<'_> {
    /// Validates an ID token for the login that sent `nonce`. `now_s` is the Unix time. The step
    /// numbers in this file refer to § 3.1.3.7.
    ///
    /// `iat` and `auth_time` are not checked: the nonce already ties the token to a recent login,
    /// and Larder does not request `max_age` or `acr`.
    pub(super) fn validate_id_token(
        &self,
        token: &str,
        nonce: &str,
        now_s: i64,
    ) -> Result<Person, TokenError> {
        let claims = self.signed_claims(token)?;
        // Step 9.
        if unix_time(&claims["exp"]).is_none_or(|expiry_s| expiry_s <= now_s) {
            return Err(TokenError::Invalid("the token has expired"));
        }
        // Step 11.
        if claims["nonce"] != nonce {
            return Err(TokenError::Invalid("the token is for another login"));
        }
        person(&claims)
    }

    /// Validates a UserInfo response (§ 5.3.2), which has to be about `subject`. The response is a
    /// signed token if the client was registered that way, and plain JSON otherwise.
    pub(super) fn validate_user_info(
        &self,
        body: &[u8],
        subject: &str,
    ) -> Result<Person, TokenError> {
        let claims = match serde_json::from_slice(body) {
            Ok(claims) => claims,
            Err(_) => self.signed_claims(String::from_utf8_lossy(body).trim())?,
        };
        if claims["sub"] != subject {
            return Err(TokenError::Invalid("the response is about another person"));
        }
        person(&claims)
    }

    /// Returns the claims of a token that the provider has signed for this client.
    fn signed_claims(&self, token: &str) -> Result<Value, TokenError> {
        // Steps 6 to 8.
        let payload = self.keys.verify(token)?;
        let claims: Value = serde_json::from_slice(&payload)
            .map_err(|_| TokenError::Invalid("the claims are not JSON"))?;
        // Step 2.
        if claims["iss"] != self.issuer {
            return Err(TokenError::Invalid("the token is from another provider"));
        }
        // Steps 3 to 5. With several audiences, `azp` has to name the client that the token was
        // issued to.
        let audiences = match &claims["aud"] {
            Value::Array(list) => &list[..],
            single => std::slice::from_ref(single),
        };
        let is_audience = audiences.iter().any(|audience| audience == self.client_id);
        let is_authorized_party =
            claims["azp"] == self.client_id || (claims["azp"].is_null() && audiences.len() == 1);
        if !is_audience || !is_authorized_party {
            return Err(TokenError::Invalid("the token is for another client"));
        }
        Ok(claims)
    }
}

fn person(claims: &Value) -> Result<Person, TokenError> {
    let text = |name: &str| claims[name].as_str().map(str::to_owned);
    let subject = text("sub").filter(|subject| (1..=MAX_SUBJECT_BYTES).contains(&subject.len()));
    Ok(Person {
        subject: subject.ok_or(TokenError::Invalid("the token has no valid subject"))?,
        email: text("email"),
        // Some providers send booleans as strings.
        is_email_verified: claims["email_verified"] == true || claims["email_verified"] == "true",
        name: text("preferred_username"),
    })
}

/// Reads a time in seconds. Some providers send the number as a string, or an RFC 3339 timestamp.
fn unix_time(claim: &Value) -> Option<i64> {
    let Some(text) = claim.as_str() else {
        return claim.as_f64().map(|seconds| seconds as i64);
    };
    if let Ok(seconds) = text.parse() {
        return Some(seconds);
    }
    let timestamp: jiff::Timestamp = text.parse().ok()?;
    Some(timestamp.as_second())
}

/// Signs the claims, and checks that they are accepted only if they belong to this login.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(json: &[u8]) {
    use super::jws::test_keys::{KEYS, sign};

    let validator = TokenValidator {
        issuer: "https://id.example",
        keys: &KEYS,
        client_id: "larder",
    };
    if let Ok(person) = validator.validate_user_info(json, "7") {
        assert_eq!(person.subject, "7");
    }

    let Ok(claims) = serde_json::from_slice(json) else {
        return;
    };
    let token = sign(1, &serde_json::json!({ "alg": "EdDSA" }), &claims);
    if let Ok(person) = validator.validate_id_token(&token, "n", 1_767_225_600) {
        assert_eq!(claims["sub"], person.subject);
        assert_eq!(claims["iss"], validator.issuer);
        assert_eq!(claims["nonce"], "n");
        assert!(claims["aud"].to_string().contains("\"larder\""));
    }
}

#[cfg(test)]
mod tests {
    use super::super::jws::test_keys::{key_set, sign};
    use super::*;
    use larder_testkit::{fuzz, seeds};
    use serde_json::json;

    const NOW_S: i64 = 1_767_225_600;

    fn validator(keys: &KeySet) -> TokenValidator<'_> {
        TokenValidator {
            issuer: "https://id.example",
            keys,
            client_id: "larder",
        }
    }

    /// Returns valid claims with `changes` applied. `null` removes a claim.
    fn claims(changes: &Value) -> Value {
        let mut claims = json!({
            "iss": "https://id.example", "sub": "7", "aud": "larder", "exp": NOW_S + 1, "nonce": "n",
        });
        let all = claims.as_object_mut().expect("claims are an object");
        all.extend(changes.as_object().expect("changes are an object").clone());
        all.retain(|_, value| !value.is_null());
        claims
    }

    fn token(seed: u8, changes: &Value) -> String {
        sign(seed, &json!({ "alg": "EdDSA" }), &claims(changes))
    }

    fn validate(changes: &Value) -> Result<Person, TokenError> {
        validator(&key_set(1)).validate_id_token(&token(1, changes), "n", NOW_S)
    }

    #[test]
    fn each_wrong_or_missing_claim_is_rejected() {
        for (changes, reason) in [
            (json!({ "iss": "https://id.example/" }), "another provider"),
            (json!({ "iss": null }), "another provider"),
            (json!({ "aud": "other" }), "another client"),
            (json!({ "aud": null }), "another client"),
            (json!({ "aud": [] }), "another client"),
            (json!({ "aud": "other", "azp": "larder" }), "another client"),
            (json!({ "aud": ["larder", "other"] }), "another client"),
            (
                json!({ "aud": ["larder", "other"], "azp": "other" }),
                "another client",
            ),
            (json!({ "azp": "other" }), "another client"),
            (json!({ "exp": NOW_S }), "expired"),
            (json!({ "exp": "2026-01-01T00:00:00Z" }), "expired"),
            (json!({ "exp": "inf" }), "expired"),
            (json!({ "exp": null }), "expired"),
            (json!({ "nonce": "other" }), "another login"),
            (json!({ "nonce": null }), "another login"),
            (json!({ "sub": "" }), "subject"),
            (
                json!({ "sub": "7".repeat(MAX_SUBJECT_BYTES + 1) }),
                "subject",
            ),
            (json!({ "sub": null }), "subject"),
        ] {
            let error = validate(&changes).expect_err(&changes.to_string());
            assert!(error.reason().contains(reason), "{changes}: {error:?}");
        }
        let forged = validator(&key_set(1)).validate_id_token(&token(2, &json!({})), "n", NOW_S);
        assert_eq!(forged, Err(TokenError::NoMatchingKey));
    }

    #[test]
    fn accepts_quirks_of_real_providers() {
        for changes in [
            json!({ "aud": ["larder"] }),
            json!({ "aud": ["other", "larder"], "azp": "larder" }),
            json!({ "exp": 2_000_000_000.5 }),
            json!({ "exp": "2000000000" }),
            json!({ "exp": "2026-01-01T00:00:01Z", "iat": "2026-01-01T00:00:00Z" }),
            json!({ "phone_number": 49, "acr": 0, "email": [], "preferred_username": 1 }),
        ] {
            assert_eq!(
                validate(&changes).map(|person| person.subject),
                Ok("7".to_owned()),
                "{changes}"
            );
        }
        for (claim, expected) in [
            (json!(true), true),
            (json!("true"), true),
            (json!("false"), false),
            (Value::Null, false),
        ] {
            let person = validate(&json!({ "email_verified": claim })).expect("the token is valid");
            assert_eq!(person.is_email_verified, expected, "{claim}");
        }
    }

    #[test]
    fn user_info_is_plain_or_signed_and_about_the_same_person() {
        let keys = key_set(1);
        let email = |body: &str, subject: &str| {
            validator(&keys)
                .validate_user_info(body.as_bytes(), subject)
                .ok()
                .and_then(|person| person.email)
        };
        let info = json!({ "sub": "7", "email": "ann@id.example" });
        for body in [info.to_string(), token(1, &info)] {
            assert_eq!(email(&body, "7").as_deref(), Some("ann@id.example"));
            assert_eq!(email(&body, "8"), None);
        }
        assert_eq!(email(&token(2, &info), "7"), None);
        assert_eq!(
            email(
                &token(1, &json!({ "email": "ann@id.example", "aud": "other" })),
                "7"
            ),
            None
        );
    }

    #[test]
    fn parsing_claims_never_panics() {
        fuzz(&seeds("logins/claims"), fuzz_check);
    }
}
