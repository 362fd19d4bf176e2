//! A certificate from an authority such as Let's Encrypt, and its renewal while the server runs. `order` has
//! the protocol.
//!
//! The data directory keeps the certificate and the credentials at the authority, so a restart orders none.
//! Until the authority has signed a certificate, the server uses one that it makes itself. It never ends
//! because of a failure here.
//!
//! See `docs/decisions/0271-a-server-gets-its-certificate-itself.md`.

mod order;

use super::{Tls, TlsFiles, self_signed};
use larder_core::{Error, Result};
use larder_drive::Clock;
use larder_gate::client::{HttpClient, TrustAnchor};
use larder_policy::retry;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The certificate with its key, in the data directory. They are one file, so that they always fit together.
pub const CERTIFICATE: &str = "tls-acme.pem";
/// The file beside it with the account at the authority.
pub const RECORD: &str = "tls-acme.json";
/// Maximum time until the certificate is looked at again, because the clock may change.
const CHECK: Duration = Duration::from_secs(3600);
/// Minimum time between two attempts. Let's Encrypt allows five failures for a name in an hour. Source:
/// <https://letsencrypt.org/docs/rate-limits/>
const PAUSE: Duration = Duration::from_secs(12 * 60);
/// Maximum time that is added to it after many failures.
const PAUSE_MORE: Duration = Duration::from_secs(6 * 3600);
/// Doublings of the shortest wait of [`retry::delay`] that make some four minutes.
const DOUBLINGS: u32 = 10;
/// The type of the error for an account that the authority does not know. Source: RFC 8555 § 6.7.
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Settings for getting a certificate from an authority.
#[derive(Clone, Debug)]
pub struct AcmeSettings {
    /// The names in the certificate, in lower case. There is at least one.
    pub domains: Vec<String>,
    /// An address for messages of the authority.
    pub email: Option<String>,
    /// The URL at which the authority lists its services.
    pub directory: String,
    /// The certificates to trust there. If there are none, the system's certificates are trusted.
    pub trusted: Vec<TrustAnchor>,
}

/// The record of a server's last certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    /// The authority.
    directory: String,
    /// The credentials there.
    account: Value,
    /// The names in the certificate.
    domains: Vec<String>,
    /// The fingerprint of the certificate; empty if none was signed yet.
    fingerprint: String,
}

/// Renews the certificate of a server.
pub struct Renewal {
    /// Names and authority.
    pub settings: AcmeSettings,
    /// The certificate, from [`load`].
    pub tls: Arc<Tls>,
    /// The data directory, which has the certificate and the account.
    pub data: PathBuf,
    /// Returns a random number, which selects the wait before a retry.
    pub jitter: fn() -> u32,
}

/// Loads the certificate in the data directory. If there is none, or it is damaged, the server makes one for
/// `domains`, for the time until the authority has signed another.
pub fn load(data: &Path, domains: Vec<String>) -> Result<Tls> {
    let file = data.join(CERTIFICATE);
    let origin = || "--tls-acme".to_owned();
    let files = TlsFiles { cert: file.clone(), key: file, cert_origin: origin(), key_origin: origin() };
    Tls::load(files.clone()).or_else(|_| {
        let made = self_signed::make(domains)?;
        Disk::new(data.to_owned(), None).replace(CERTIFICATE, (made.key + &made.cert).as_bytes())?;
        Tls::load(files)
    })
}

impl Renewal {
    /// Renews the certificate in time, and tries again after failures. Never ends.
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
                    let wait = pause(failures, (self.jitter)());
                    let hint = error.hint();
                    tracing::warn!(%error, hint, retry_s = wait.as_secs(), "certificate not renewed");
                    wait
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Orders a certificate, unless the present one is good for longer. Returns when to look at it again.
    async fn renew_if_due(&self) -> Result<Duration> {
        let file = self.data.join(RECORD);
        let bytes = on_disk(move || Ok(std::fs::read(file).unwrap_or_default())).await?;
        // Without a valid record, the server registers again.
        let record = serde_json::from_slice::<Record>(&bytes).ok();
        if let Some(rest) = record.as_ref().and_then(|record| self.time_until_due(record)) {
            return Ok(rest);
        }
        let record = self.renew(record).await?;
        tracing::info!(domains = ?record.domains, "certificate renewed");
        let has_ended = || Error::unavailable("the new certificate has ended already");
        self.time_until_due(&record).ok_or_else(|| has_ended().advise("check the clock of this machine"))
    }

    /// Returns how long the present certificate is good, at most [`CHECK`], or `None` if a new one is due.
    fn time_until_due(&self, record: &Record) -> Option<Duration> {
        let is_ordered = record.fingerprint == self.tls.fingerprint()
            && record.directory == self.settings.directory
            && record.domains == self.settings.domains;
        let validity = self.tls.validity().filter(|_| is_ordered)?;
        validity.time_until_due(Clock::system().now()).map(|rest| rest.min(CHECK))
    }

    /// Gets a certificate and uses it from now on. Registers at the authority unless `record` is about it.
    async fn renew(&self, record: Option<Record>) -> Result<Record> {
        let AcmeSettings { domains, directory, .. } = &self.settings;
        let settings = self.settings.clone();
        let client = move || HttpClient::confined(&settings.directory, settings.trusted);
        let client = on_disk(client).await?;
        let mut record = match record.filter(|record| record.directory == *directory) {
            Some(record) => record,
            None => {
                let account = order::register(client.clone(), &self.settings).await;
                let account = account.map_err(|error| self.failed(error))?;
                let directory = directory.clone();
                let record = Record { directory, account, domains: Vec::new(), fingerprint: String::new() };
                self.save(None, record).await?
            }
        };
        let ordered = order::order(client, record.account.clone(), domains, &self.tls.challenges).await;
        self.tls.challenges.lock().clear();
        if ordered.as_ref().is_err_and(is_unknown_account) {
            // A private authority may have lost its data. The next attempt registers there again.
            self.save(None, Record { directory: String::new(), ..record.clone() }).await?;
        }
        record.domains.clone_from(domains);
        self.save(Some(ordered.map_err(|error| self.failed(error))?), record).await
    }

    /// Saves and loads a certificate, if there is a new one, and then saves the record.
    async fn save(&self, certificate: Option<String>, mut record: Record) -> Result<Record> {
        let folder = Disk::new(self.data.clone(), None);
        let tls = self.tls.clone();
        on_disk(move || {
            if let Some(certificate) = certificate {
                folder.replace(CERTIFICATE, certificate.as_bytes())?;
                tls.reload()?;
                record.fingerprint = tls.fingerprint();
            }
            folder.replace(RECORD, &serde_json::to_vec_pretty(&record).expect("text becomes JSON"))?;
            Ok(record)
        })
        .await
    }

    fn failed(&self, error: instant_acme::Error) -> Error {
        let AcmeSettings { domains, directory, .. } = &self.settings;
        let failed = Error::unavailable(format!("no certificate from {directory}")).advise(format!(
            "port 443 of {} must lead to this server, and this server must reach the authority",
            domains.join(" and ")
        ));
        match error {
            instant_acme::Error::Other(cause) => failed.with_source(cause),
            cause => failed.with_source(cause),
        }
    }
}

/// Returns true if the authority does not know the account.
fn is_unknown_account(error: &instant_acme::Error) -> bool {
    matches!(error, instant_acme::Error::Api(problem) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT))
}

/// Returns the wait after `failures` failures in a row. `jitter` selects it from a range, as in
/// [`retry::delay`].
fn pause(failures: u32, jitter: u32) -> Duration {
    PAUSE + retry::delay(failures.saturating_add(DOUBLINGS), PAUSE_MORE, jitter)
}

/// Does `work` that waits for the disk.
async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(Error::internal("saving a certificate failed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_stay_below_the_limit_of_the_authority() {
        let mut longest = Duration::ZERO;
        for failures in [1, 2, 5, 20, u32::MAX] {
            assert_eq!(pause(failures, 0), PAUSE);
            assert!(pause(failures, u32::MAX) >= longest, "{failures}");
            longest = pause(failures, u32::MAX);
        }
        assert_eq!(longest, PAUSE + PAUSE_MORE);
    }
}
