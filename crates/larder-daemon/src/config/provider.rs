//! Settings for logging in through an OpenID provider.

use super::Config;
use super::options::ProviderOptions;
use http::Uri;
use larder_core::{Error, Result};
use larder_server::openid::pages::CALLBACK_PATH;
use larder_server::openid::provider::{ClientSecret, ProviderSettings};
use larder_system::public_url::{PublicUrl, is_this_machine};

impl Config {
    /// Returns the OpenID login settings, or `None` if no provider is configured.
    ///
    /// # Errors
    /// `Invalid`, naming the offending flag or configuration key.
    pub(super) fn provider(
        &self,
        options: &ProviderOptions,
        public_url: Option<&PublicUrl>,
    ) -> Result<Option<ProviderSettings>> {
        let file = &self.file;
        let issuer_origin = self.origin(options.oidc_issuer.is_some(), "oidc-issuer");
        let id_origin = self.origin(options.oidc_client_id.is_some(), "oidc-client-id");
        let issuer = options.oidc_issuer.as_ref().or(file.oidc_issuer.as_ref());
        let client_id = options
            .oidc_client_id
            .as_ref()
            .or(file.oidc_client_id.as_ref());

        let requires =
            |origin: &str, setting: &str| Error::invalid(format!("{origin} requires {setting}"));
        let (issuer, client_id) = match (issuer, client_id) {
            (None, None) => return Ok(None),
            (Some(issuer), Some(client_id)) => (issuer, client_id.clone()),
            (Some(_), None) => return Err(requires(&issuer_origin, "oidc-client-id")),
            (None, Some(_)) => return Err(requires(&id_origin, "oidc-issuer")),
        };
        let Some(public_url) = public_url else {
            return Err(requires(
                &issuer_origin,
                "public-url, because the provider redirects browsers there",
            ));
        };

        let host = issuer_host(issuer).ok_or_else(|| {
            let expected = "expected the provider's exact issuer URL, such as https://id.example";
            Error::invalid(format!(
                "{issuer_origin}: invalid URL {issuer:?}: {expected}"
            ))
        })?;

        Ok(Some(ProviderSettings {
            client_id,
            client_secret: self.client_secret(options)?,
            redirect_url: format!("{public_url}{CALLBACK_PATH}"),
            label: options
                .oidc_label
                .clone()
                .or_else(|| file.oidc_label.clone())
                .unwrap_or(host),
            links_by_email: options
                .oidc_link_by_email
                .or(file.oidc_link_by_email)
                .unwrap_or(false),
            allows_sign_up: options.oidc_sign_up.or(file.oidc_sign_up).unwrap_or(false),
            issuer: issuer.clone(),
        }))
    }

    fn client_secret(&self, options: &ProviderOptions) -> Result<Option<ClientSecret>> {
        let path = options
            .oidc_client_secret
            .as_ref()
            .or(self.file.oidc_client_secret.as_ref());
        let Some(path) = path else { return Ok(None) };
        let text = std::fs::read_to_string(path).map_err(|error| {
            let origin = self.origin(options.oidc_client_secret.is_some(), "oidc-client-secret");
            Error::invalid(format!("{origin}: {}", path.display())).with_source(error)
        })?;
        Ok(Some(ClientSecret(text.trim().to_owned())))
    }
}

/// Returns the provider's host, or `None` if `issuer` is not a valid issuer URL. Plain HTTP is only
/// allowed for a provider on this machine.
fn issuer_host(issuer: &str) -> Option<String> {
    let url: Uri = issuer.parse().ok()?;
    let host = url
        .host()
        .filter(|host| !host.is_empty())?
        .to_ascii_lowercase();
    let is_safe = url.scheme_str() == Some("https")
        || (url.scheme_str() == Some("http") && is_this_machine(&host));
    let has_no_extra_parts =
        !url.authority()?.as_str().contains('@') && !issuer.contains(['?', '#']);
    (is_safe && has_no_extra_parts).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provider(issuer: &str, public_url: &str) -> Result<Option<ProviderSettings>> {
        let options = ProviderOptions {
            oidc_issuer: Some(issuer.to_owned()),
            oidc_client_id: Some("larder".to_owned()),
            ..ProviderOptions::default()
        };
        Config::default().provider(&options, public_url.parse().ok().as_ref())
    }

    #[test]
    fn requires_a_secure_issuer_and_a_public_url() {
        for issuer in [
            "https://id.example/realms/home",
            "http://127.0.0.1:8080",
            "http://localhost/",
        ] {
            let settings = provider(issuer, "https://drive.example/drive").expect(issuer);
            let settings = settings.expect("there is a provider");
            assert_eq!(settings.issuer.as_str(), issuer);
            assert_eq!(
                settings.redirect_url.as_str(),
                "https://drive.example/drive/oidc/callback"
            );
            assert!(!settings.links_by_email && !settings.allows_sign_up);
        }
        for issuer in [
            "id.example",
            "http://id.example",
            "http://10.0.0.1",
            "https://a@id.example",
            "https://id.example?a",
            "https://id.example#a",
        ] {
            let error = provider(issuer, "https://drive.example")
                .expect_err(issuer)
                .to_string();
            assert!(error.starts_with("--oidc-issuer: invalid URL"), "{error}");
        }
        let error = provider("https://id.example", "")
            .expect_err("there is no public URL")
            .to_string();
        assert!(
            error.starts_with("--oidc-issuer requires public-url"),
            "{error}"
        );
        assert!(
            Config::default()
                .provider(&ProviderOptions::default(), None)
                .expect("the settings are valid")
                .is_none()
        );
    }
}
