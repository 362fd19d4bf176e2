//! TLS certificate settings. A certificate is loaded from files, self-signed, or issued by an ACME
//! CA, and only one of these sources may be configured. `larder-server` loads or obtains the
//! certificate later.

use super::Config;
use super::options::ServerOptions;
use http::Uri;
use larder_client::TrustAnchor;
use larder_core::{Error, Result};
use larder_server::tls::CertificateSource;
use larder_server::tls::acme::AcmeSettings;
use larder_system::tls::{TlsFiles, certificates};
use rustls::pki_types::DnsName;

/// Default of `--tls-acme-directory`.
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Maximum number of names in a certificate. Let's Encrypt has the same limit.
const MAX_DOMAINS: usize = 100;

impl Config {
    /// Returns the source of the server's certificate, or `None` if no source is configured.
    ///
    /// # Errors
    /// `Invalid`, naming the offending flag or configuration key.
    pub(super) fn certificate(&self, options: &ServerOptions) -> Result<Option<CertificateSource>> {
        let is_self_signed = options
            .tls_self_signed
            .or(self.file.tls_self_signed)
            .unwrap_or(false);
        let self_signed = is_self_signed.then_some(CertificateSource::SelfSigned);
        // Each row has the setting's key, whether a flag set it, and the source that it selects.
        let sources = [
            (
                "tls-cert",
                options.tls_cert.is_some(),
                self.tls_files(options)?.map(CertificateSource::Files),
            ),
            (
                "tls-self-signed",
                options.tls_self_signed.is_some(),
                self_signed,
            ),
            (
                "tls-acme",
                options.tls_acme.is_some(),
                self.acme(options)?.map(CertificateSource::Acme),
            ),
        ];

        let mut configured = sources
            .into_iter()
            .filter_map(|(key, is_flag, source)| Some((key, is_flag, source?)));
        let Some((first_key, _, source)) = configured.next() else {
            return Ok(None);
        };
        if let Some((second_key, is_flag, _)) = configured.next() {
            let origin = self.origin(is_flag, second_key);
            return Err(Error::invalid(format!(
                "{origin}: the server already has a certificate from {first_key}"
            )));
        }
        Ok(Some(source))
    }

    fn tls_files(&self, options: &ServerOptions) -> Result<Option<TlsFiles>> {
        let cert = options.tls_cert.as_ref().or(self.file.tls_cert.as_ref());
        let key = options.tls_key.as_ref().or(self.file.tls_key.as_ref());
        let cert_setting = self.origin(options.tls_cert.is_some(), "tls-cert");
        let key_setting = self.origin(options.tls_key.is_some(), "tls-key");

        let (cert, key) = match (cert, key) {
            (None, None) => return Ok(None),
            (Some(cert), Some(key)) => (cert.clone(), key.clone()),
            (Some(_), None) => {
                return Err(Error::invalid(format!("{cert_setting} requires tls-key")));
            }
            (None, Some(_)) => {
                return Err(Error::invalid(format!("{key_setting} requires tls-cert")));
            }
        };

        for (path, origin) in [(&cert, &cert_setting), (&key, &key_setting)] {
            std::fs::metadata(path).map_err(|e| {
                Error::invalid(format!("{origin}: {}", path.display())).with_source(e)
            })?;
        }
        Ok(Some(TlsFiles {
            cert,
            key,
            cert_setting,
            key_setting,
        }))
    }

    fn acme(&self, options: &ServerOptions) -> Result<Option<AcmeSettings>> {
        let email = options
            .tls_acme_email
            .as_ref()
            .or(self.file.tls_acme_email.as_ref());
        let directory = options
            .tls_acme_directory
            .as_ref()
            .or(self.file.tls_acme_directory.as_ref());
        let ca = options
            .tls_acme_ca
            .as_ref()
            .or(self.file.tls_acme_ca.as_ref());

        let Some(names) = options.tls_acme.as_ref().or(self.file.tls_acme.as_ref()) else {
            // Each row has the setting's key, whether a flag set it, and whether it is set at all.
            let acme_options = [
                (
                    "tls-acme-email",
                    options.tls_acme_email.is_some(),
                    email.is_some(),
                ),
                (
                    "tls-acme-directory",
                    options.tls_acme_directory.is_some(),
                    directory.is_some(),
                ),
                ("tls-acme-ca", options.tls_acme_ca.is_some(), ca.is_some()),
            ];
            for (key, is_flag, is_set) in acme_options {
                if is_set {
                    let origin = self.origin(is_flag, key);
                    return Err(Error::invalid(format!("{origin} requires tls-acme")));
                }
            }
            return Ok(None);
        };

        let origin = self.origin(options.tls_acme.is_some(), "tls-acme");
        if names.is_empty() || names.len() > MAX_DOMAINS {
            return Err(Error::invalid(format!(
                "{origin}: expected 1 to {MAX_DOMAINS} names"
            )));
        }
        if let Some(invalid) = names.iter().find(|name| !is_dns_name(name)) {
            let message = format!(
                "{origin}: invalid name {invalid:?}: expected a domain such as drive.example"
            );
            return Err(Error::invalid(message));
        }

        let directory = directory.map_or(LETS_ENCRYPT, String::as_str);
        let is_https = directory
            .parse::<Uri>()
            .is_ok_and(|url| url.scheme_str() == Some("https"));
        if !is_https {
            let origin = self.origin(options.tls_acme_directory.is_some(), "tls-acme-directory");
            return Err(Error::invalid(format!(
                "{origin}: expected a URL such as {LETS_ENCRYPT}"
            )));
        }

        let origin = self.origin(options.tls_acme_ca.is_some(), "tls-acme-ca");
        let trusted = match ca {
            Some(file) => certificates(file, &origin)?,
            None => Vec::new(),
        };

        Ok(Some(AcmeSettings {
            domains: names.iter().map(|name| name.to_ascii_lowercase()).collect(),
            email: email.cloned(),
            directory: directory.to_owned(),
            trust_anchors: trusted
                .iter()
                .map(|certificate| TrustAnchor::Certificate(certificate.to_vec()))
                .collect(),
        }))
    }
}

/// Returns true if `text` is a DNS name that a CA could connect to.
fn is_dns_name(text: &str) -> bool {
    DnsName::try_from(text).is_ok() && !text.ends_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the certificate source for these flags and this configuration file, or the error
    /// message.
    fn source(options: &ServerOptions, file: &str) -> Result<Option<CertificateSource>, String> {
        let config =
            Config::parse(file, "/etc/larder/larder.toml".into()).expect("the syntax is valid");
        config
            .certificate(options)
            .map_err(|error| error.to_string())
    }

    fn acme_options(names: &[&str]) -> ServerOptions {
        let names = names.iter().map(ToString::to_string).collect();
        ServerOptions {
            tls_acme: Some(names),
            ..ServerOptions::default()
        }
    }

    #[test]
    fn rejects_multiple_certificate_sources() {
        let acme = "tls-acme = [\"drive.example\"]\n";
        assert!(matches!(
            source(&ServerOptions::default(), acme),
            Ok(Some(CertificateSource::Acme(_)))
        ));
        let options = ServerOptions {
            tls_self_signed: Some(true),
            ..ServerOptions::default()
        };
        assert!(matches!(
            source(&options, ""),
            Ok(Some(CertificateSource::SelfSigned))
        ));
        let error = source(&options, acme).expect_err("there are two sources");
        assert!(
            error.starts_with("/etc/larder/larder.toml: key `tls-acme`: "),
            "{error}"
        );
        assert!(error.contains("tls-self-signed"), "{error}");
        let files = "tls-cert = \"/etc/passwd\"\ntls-key = \"/etc/passwd\"";
        let error =
            source(&acme_options(&["drive.example"]), files).expect_err("there are two sources");
        assert!(
            error.starts_with("--tls-acme: ") && error.contains("tls-cert"),
            "{error}"
        );
    }

    #[test]
    fn acme_requires_valid_domains_and_an_https_directory() {
        let result = source(&acme_options(&["Drive.example", "b.example"]), "");
        let Ok(Some(CertificateSource::Acme(settings))) = &result else {
            panic!("{result:?}")
        };
        assert_eq!(settings.domains, ["drive.example", "b.example"]);
        assert_eq!(
            (settings.directory.as_str(), settings.trust_anchors.len()),
            (LETS_ENCRYPT, 0)
        );
        for invalid in [
            "",
            "*.drive.example",
            "192.0.2.1",
            "https://drive.example",
            "drive.example:443",
        ] {
            let error = source(&acme_options(&[invalid]), "").expect_err(invalid);
            assert!(error.starts_with("--tls-acme: invalid name "), "{error}");
        }
        assert!(source(&acme_options(&[]), "").is_err());
        for (key, value) in [
            ("tls-acme-directory", "http://ca.example/dir"),
            ("tls-acme-directory", "ca.example"),
            ("tls-acme-ca", "/no/such.pem"),
        ] {
            let file = format!("{key} = {value:?}");
            let error = source(&acme_options(&["drive.example"]), &file).expect_err(value);
            assert!(
                error.starts_with(&format!("/etc/larder/larder.toml: key `{key}`: ")),
                "{error}"
            );
        }
        let file = "tls-acme-email = \"ann@drive.example\"";
        let error = source(&ServerOptions::default(), file).expect_err("no names");
        assert!(
            error.ends_with("key `tls-acme-email` requires tls-acme"),
            "{error}"
        );
    }
}
