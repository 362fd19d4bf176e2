//! Orders a certificate through the ACME protocol (RFC 8555). The CA validates the domain names by
//! connecting to this server with the TLS-ALPN-01 challenge (RFC 8737).

use super::AcmeSettings;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use larder_http::client::HttpClient;
use larder_system::tls::challenges::Challenges;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::ring::sign::any_ecdsa_type;
use rustls::sign::CertifiedKey;
use serde_json::Value;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The policy for polling the CA until it has validated the names or issued the certificate.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(120));
/// The timeout for one request to the CA, including its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Adapts Larder's HTTP client to `instant_acme`.
struct AcmeHttpClient(HttpClient);

impl instant_acme::HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = client
                .fetch(Request::from_parts(head, body.to_bytes()), REQUEST_TIMEOUT)
                .await;
            let (parts, body) = response
                .map_err(|error| Error::Other(error.into()))?
                .into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

/// Registers an account with the CA and returns its credentials.
pub(crate) async fn register(client: HttpClient, settings: &AcmeSettings) -> Result<Value, Error> {
    let contact = settings
        .email
        .as_ref()
        .map(|address| format!("mailto:{address}"));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let account = NewAccount {
        contact: &contact,
        // The help text of the ACME setting says that using it implies agreeing to the CA's terms
        // of service.
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(AcmeHttpClient(client)));
    let (_, credentials) = builder
        .create(&account, settings.directory.clone(), None)
        .await?;
    Ok(serde_json::to_value(&credentials)?)
}

/// Orders a certificate for `domains`. Returns its key and its chain in PEM.
pub(crate) async fn order(
    client: HttpClient,
    credentials: Value,
    domains: &[String],
    challenges: &Challenges,
) -> Result<String, Error> {
    let builder = Account::builder_with_http(Box::new(AcmeHttpClient(client)));
    let account = builder
        .from_credentials(serde_json::from_value(credentials)?)
        .await?;

    let names: Vec<Identifier> = domains.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    prepare_challenges(&mut order, challenges).await?;
    if order.poll_ready(&POLL_POLICY).await? != OrderStatus::Ready {
        return Err(rejection_reason(&mut order).await);
    }

    let key = order.finalize().await?;
    let chain = order.poll_certificate(&POLL_POLICY).await?;
    Ok(format!("{key}\n{chain}"))
}

/// For each name that the CA has not validated recently, adds a challenge certificate to
/// `challenges` and tells the CA to start validating.
async fn prepare_challenges(order: &mut Order, challenges: &Challenges) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }

        let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
        let mut challenge = challenge.ok_or(Error::Unsupported("the tls-alpn-01 challenge"))?;
        let name = challenge.identifier().to_string();
        let certificate =
            challenge_certificate(&name, challenge.key_authorization().digest().as_ref())?;
        challenges.lock().insert(name, Arc::new(certificate));
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Creates the challenge certificate for `name`. `digest` is the value that the CA expects it to
/// contain.
fn challenge_certificate(name: &str, digest: &[u8]) -> Result<CertifiedKey, Error> {
    let to_error = |error: rcgen::Error| Error::Other(error.into());
    let key = KeyPair::generate().map_err(to_error)?;
    let mut params = CertificateParams::new(vec![name.to_owned()]).map_err(to_error)?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key).map_err(to_error)?;
    let key = any_ecdsa_type(&key.into()).map_err(|error| Error::Other(error.into()))?;
    // Skip rustls's check that the key matches the certificate, because that check rejects the ACME
    // extension as an unknown critical extension.
    Ok(CertifiedKey::new(vec![certificate.into()], key))
}

/// Returns the reason why the CA rejected an order.
async fn rejection_reason(order: &mut Order) -> Error {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if let Ok(state) = authorization.refresh().await
            && let Some(problem) = state
                .challenges
                .iter()
                .find_map(|challenge| challenge.error.clone())
        {
            return problem.into();
        }
    }
    Error::Other("the order was rejected without a reason".into())
}
