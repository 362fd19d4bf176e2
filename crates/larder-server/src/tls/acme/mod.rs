//! Obtains a certificate from an ACME CA such as Let's Encrypt, and renews it while the server
//! runs. The protocol is in `order`.
//!
//! The certificate and the account credentials are kept in the data directory, so a restart does
//! not order a new certificate. Until the CA has issued one, the server uses a self-signed
//! certificate. A failure here never stops the server.
//!
//! See `docs/decisions/0271-built-in-acme.md`.

mod order;

use larder_core::{Error, Result};
use larder_drive::Clock;
use larder_http::client::{HttpClient, TrustAnchor};
use larder_policy::retry;
use larder_store::log::Disk;
use larder_system::tls::{Tls, TlsFiles, self_signed};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The file in the data directory that holds the certificate and its key. Keeping both in one file
/// ensures that they always match.
pub const CERTIFICATE_FILE: &str = "tls-acme.pem";
/// The file in the data directory that holds the ACME account.
pub const RECORD_FILE: &str = "tls-acme.json";
/// The maximum interval between checks of the certificate, because the clock may be adjusted.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between two attempts. Let's Encrypt allows five failures for a name in an hour.
/// Source: <https://letsencrypt.org/docs/rate-limits/>
const MIN_RETRY_DELAY: Duration = Duration::from_secs(12 * 60);
/// The maximum backoff that is added to [`MIN_RETRY_DELAY`] after repeated failures.
const MAX_BACKOFF: Duration = Duration::from_secs(6 * 3600);
/// The number of doublings by which the backoff of [`retry::delay`] is advanced, so that it starts
/// at about four minutes.
const SKIPPED_DOUBLINGS: u32 = 10;
/// The error type for an account that the CA does not know. See RFC 8555 § 6.7.
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// The settings for obtaining a certificate through ACME.
#[derive(Clone, Debug)]
pub struct AcmeSettings {
    /// The names in the certificate, in lower case. There is at least one.
    pub domains: Vec<String>,
    /// The contact address for notices from the CA.
    pub email: Option<String>,
    /// The URL of the CA's ACME directory.
    pub directory: String,
    /// The certificates to trust when connecting to the CA. If empty, the system's certificates are
    /// used.
    pub trust_anchors: Vec<TrustAnchor>,
}

/// The saved ACME account and the details of the most recent certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    /// The URL of the CA's directory, or empty if the account has to be registered again.
    directory: String,
    /// The account credentials.
    account: Value,
    /// The names in the certificate.
    domains: Vec<String>,
    /// The certificate's fingerprint, or empty if none has been issued yet.
    fingerprint: String,
}

/// Renews the certificate of a server.
pub struct Renewal {
    /// The domain names and the CA.
    pub settings: AcmeSettings,
    /// The certificate, from [`load`].
    pub tls: Arc<Tls>,
    /// The data directory, in which the certificate and the account are stored.
    pub data_dir: PathBuf,
    /// Returns a random number, which is used to jitter the retry delay.
    pub jitter: fn() -> u32,
}

/// Loads the certificate from the data directory. If it is missing or corrupt, creates a
/// self-signed one for `domains` to use until the CA has issued a certificate.
pub fn load(data_dir: &Path, domains: Vec<String>) -> Result<Tls> {
    let file = data_dir.join(CERTIFICATE_FILE);
    let origin = || "--tls-acme".to_owned();
    let files = TlsFiles {
        cert: file.clone(),
        key: file,
        cert_setting: origin(),
        key_setting: origin(),
    };
    if let Ok(tls) = Tls::load(files.clone()) {
        return Ok(tls);
    }

    let generated = self_signed::generate(domains)?;
    let pem = generated.key + &generated.cert;
    Disk::new(data_dir.to_owned(), None).replace(CERTIFICATE_FILE, pem.as_bytes())?;
    Tls::load(files)
}

impl Renewal {
    /// Renews the certificate before it expires, retrying after failures. Never returns.
    pub async fn run(self) {
        let mut failures = 0;
        loop {
            let wait = match self.renew_if_due().await {
                Ok(wait) => {
                    failures = 0;
                    wait
                }
                Err(error) => {
                    failures += 1;
                    let wait = retry_delay(failures, (self.jitter)());
                    let hint = error.hint();
                    let retry_s = wait.as_secs();
                    tracing::warn!(%error, hint, retry_s, "failed to renew the certificate");
                    wait
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Orders a new certificate if renewal is due. Returns the time until the next check.
    async fn renew_if_due(&self) -> Result<Duration> {
        let file = self.data_dir.join(RECORD_FILE);
        let bytes = run_blocking(move || Ok(std::fs::read(file).unwrap_or_default())).await?;
        // Without a valid record, the server registers again.
        let record = serde_json::from_slice::<Record>(&bytes).ok();
        if let Some(remaining) = record
            .as_ref()
            .and_then(|record| self.time_until_due(record))
        {
            return Ok(remaining);
        }
        let record = self.renew(record).await?;
        tracing::info!(domains = ?record.domains, "certificate renewed");
        let already_expired = || Error::unavailable("the new certificate has already expired");
        self.time_until_due(&record)
            .ok_or_else(|| already_expired().with_hint("check this machine's clock"))
    }

    /// Returns the time until renewal is due, capped at [`CHECK_INTERVAL`], or `None` if it is due
    /// now.
    fn time_until_due(&self, record: &Record) -> Option<Duration> {
        let is_current = record.fingerprint == self.tls.fingerprint()
            && record.directory == self.settings.directory
            && record.domains == self.settings.domains;
        if !is_current {
            return None;
        }

        self.tls
            .validity()?
            .time_until_due(Clock::system().now())
            .map(|remaining| remaining.min(CHECK_INTERVAL))
    }

    /// Obtains a certificate and starts using it. Registers a new account unless `record` has one
    /// for this CA.
    async fn renew(&self, record: Option<Record>) -> Result<Record> {
        let AcmeSettings {
            domains, directory, ..
        } = &self.settings;
        let settings = self.settings.clone();
        let new_client = move || HttpClient::confined(&settings.directory, settings.trust_anchors);
        let client = run_blocking(new_client).await?;

        let mut record = match record {
            Some(record) if record.directory == *directory => record,
            _ => {
                let account = order::register(client.clone(), &self.settings).await;
                let account = account.map_err(|error| self.order_error(error))?;
                let directory = directory.clone();
                let record = Record {
                    directory,
                    account,
                    domains: Vec::new(),
                    fingerprint: String::new(),
                };
                self.save(None, record).await?
            }
        };

        let ordered = order::order(
            client,
            record.account.clone(),
            domains,
            self.tls.challenges(),
        )
        .await;
        self.tls.challenges().lock().clear();
        if ordered.as_ref().is_err_and(is_unknown_account) {
            // A private CA may have lost its data, so make the next attempt register again.
            let unregistered = Record {
                directory: String::new(),
                ..record.clone()
            };
            self.save(None, unregistered).await?;
        }

        let certificate = ordered.map_err(|error| self.order_error(error))?;
        record.domains.clone_from(domains);
        self.save(Some(certificate), record).await
    }

    /// If there is a new certificate, saves it and starts using it. Then saves the record.
    async fn save(&self, certificate: Option<String>, mut record: Record) -> Result<Record> {
        let folder = Disk::new(self.data_dir.clone(), None);
        let tls = self.tls.clone();
        run_blocking(move || {
            if let Some(certificate) = certificate {
                folder.replace(CERTIFICATE_FILE, certificate.as_bytes())?;
                tls.reload()?;
                record.fingerprint = tls.fingerprint();
            }
            folder.replace(
                RECORD_FILE,
                &serde_json::to_vec_pretty(&record).expect("the record serializes to JSON"),
            )?;
            Ok(record)
        })
        .await
    }

    fn order_error(&self, error: instant_acme::Error) -> Error {
        let AcmeSettings {
            domains, directory, ..
        } = &self.settings;
        let hint = format!(
            "port 443 of {} must reach this server, and this server must be able to reach the CA",
            domains.join(" and ")
        );
        let order_error =
            Error::unavailable(format!("no certificate from {directory}")).with_hint(hint);
        match error {
            instant_acme::Error::Other(cause) => order_error.with_source(cause),
            cause => order_error.with_source(cause),
        }
    }
}

/// Returns true if the CA does not know the account.
fn is_unknown_account(error: &instant_acme::Error) -> bool {
    match error {
        instant_acme::Error::Api(problem) => problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT),
        _ => false,
    }
}

/// Returns the delay after `failures` consecutive failures. `jitter` picks a value within a range,
/// as in [`retry::delay`].
fn retry_delay(failures: u32, jitter: u32) -> Duration {
    MIN_RETRY_DELAY
        + retry::delay(
            failures.saturating_add(SKIPPED_DOUBLINGS),
            MAX_BACKOFF,
            jitter,
        )
}

/// Runs blocking `work` on a separate thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(Error::internal("saving a certificate failed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_stay_within_the_ca_rate_limit() {
        let mut longest = Duration::ZERO;
        for failures in [1, 2, 5, 20, u32::MAX] {
            assert_eq!(retry_delay(failures, 0), MIN_RETRY_DELAY);
            assert!(retry_delay(failures, u32::MAX) >= longest, "{failures}");
            longest = retry_delay(failures, u32::MAX);
        }
        assert_eq!(longest, MIN_RETRY_DELAY + MAX_BACKOFF);
    }
}
