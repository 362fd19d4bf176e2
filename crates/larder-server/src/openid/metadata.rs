//! The metadata that a provider publishes about itself. Source: OpenID Connect Discovery 1.0.

use http::Uri;
use larder_core::{Error, Result};
use serde::Deserialize;

/// The fields of § 3 that Larder uses.
#[derive(Deserialize)]
pub(super) struct Metadata {
    /// The URL of the provider as its tokens spell it. Linked identities are stored under exactly
    /// this text.
    pub issuer: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub userinfo_endpoint: Option<String>,
    pub jwks_uri: String,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl Metadata {
    /// Returns where the provider `issuer` publishes its metadata (§ 4.1).
    pub(super) fn url(issuer: &str) -> String {
        format!(
            "{}/.well-known/openid-configuration",
            without_trailing_slash(issuer)
        )
    }

    /// Parses the metadata of the provider `issuer`.
    ///
    /// # Errors
    /// `Invalid` if a field is missing or invalid, or if the metadata is about another provider.
    pub(super) fn parse(json: &[u8], issuer: &str) -> Result<Self> {
        let metadata: Self = serde_json::from_slice(json)
            .map_err(|error| Error::invalid("invalid metadata").with_source(error))?;
        // § 4.3 requires the two issuer URLs to be identical. However, some providers end theirs
        // with a slash and others do not, and people often configure the wrong variant. Both
        // variants have the same metadata URL, so both are accepted.
        if without_trailing_slash(&metadata.issuer) != without_trailing_slash(issuer) {
            return Err(Error::invalid(format!(
                "the issuer is {:?} instead of {issuer:?}",
                metadata.issuer
            )));
        }
        // Browsers are redirected to this URL. The HTTP client checks the other URLs.
        let endpoint = &metadata.authorization_endpoint;
        let is_web = endpoint
            .parse::<Uri>()
            .is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
        if !is_web || endpoint.contains('#') {
            return Err(Error::invalid(format!(
                "invalid authorization endpoint {endpoint:?}"
            )));
        }
        Ok(metadata)
    }

    /// Returns true if the client secret goes into an HTTP Basic header, which is the default
    /// (§ 3).
    pub(super) fn accepts_basic_auth(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_ref();
        methods.is_none_or(|all| all.iter().any(|method| method == "client_secret_basic"))
    }
}

fn without_trailing_slash(url: &str) -> &str {
    url.strip_suffix('/').unwrap_or(url)
}

/// Checks that parsing a provider's metadata never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    if let Ok(metadata) = Metadata::parse(input, "https://id.example/home") {
        metadata.accepts_basic_auth();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};
    use serde_json::{Value, json};

    const ISSUER: &str = "https://id.example/home";

    fn document(name: &str, value: Value) -> String {
        let mut document = json!({
            "issuer": ISSUER,
            "authorization_endpoint": "https://id.example/a",
            "token_endpoint": "https://id.example/t",
            "jwks_uri": "https://id.example/k",
        });
        document[name] = value;
        document.to_string()
    }

    /// Parses valid metadata in which the field `name` is set to `value`.
    pub(in crate::openid) fn metadata_with(name: &str, value: Value) -> Result<Metadata> {
        Metadata::parse(document(name, value).as_bytes(), ISSUER)
    }

    #[test]
    fn the_issuer_may_differ_by_a_trailing_slash_and_keeps_its_own_spelling() {
        let spellings = [ISSUER, "https://id.example/home/"];
        for configured in spellings {
            assert_eq!(
                Metadata::url(configured),
                "https://id.example/home/.well-known/openid-configuration"
            );
            for own in spellings {
                let metadata =
                    Metadata::parse(document("issuer", json!(own)).as_bytes(), configured);
                assert_eq!(metadata.expect("the issuer matches").issuer, own);
            }
        }
    }

    #[test]
    fn metadata_of_another_issuer_or_with_invalid_endpoints_is_rejected() {
        for (name, value) in [
            ("issuer", json!("https://id.example/other")),
            ("issuer", json!("http://id.example/home")),
            ("authorization_endpoint", json!("javascript://id.example/a")),
            ("authorization_endpoint", json!("/a")),
            ("authorization_endpoint", json!("https://id.example/a#b")),
            ("token_endpoint", Value::Null),
            ("jwks_uri", Value::Null),
        ] {
            assert!(
                metadata_with(name, value.clone()).is_err(),
                "{name}: {value}"
            );
        }
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("logins/metadata"), fuzz_check);
    }
}
