//! Gets a certificate by the ACME protocol (RFC 8555). The authority connects to this server to see that the
//! names belong to it (RFC 8737).

use super::AcmeSettings;
use crate::tls::challenges::Challenges;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, Identifier, NewAccount,
    NewOrder, Order, OrderStatus, RetryPolicy,
};
use larder_gate::client::HttpClient;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::ring::sign::any_ecdsa_type;
use rustls::sign::CertifiedKey;
use serde_json::Value;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The retries of the question to the authority whether it has checked the names, or signed the certificate.
const CHECKS: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(120));
/// The timeout for one request to the CA, including its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the requests of the protocol.
struct Requests(HttpClient);

impl instant_acme::HttpClient for Requests {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = client.fetch(Request::from_parts(head, body.to_bytes()), REQUEST_TIMEOUT).await;
            let (parts, body) = response.map_err(|error| Error::Other(error.into()))?.into_parts();
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}

/// Registers at the authority. Returns the credentials of the new account.
pub(crate) async fn register(client: HttpClient, settings: &AcmeSettings) -> Result<Value, Error> {
    let contact = settings.email.as_ref().map(|address| format!("mailto:{address}"));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let account = NewAccount {
        contact: &contact,
        // The help of the setting says that it means consent.
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(Requests(client)));
    let (_, credentials) = builder.create(&account, settings.directory.clone(), None).await?;
    Ok(serde_json::to_value(&credentials)?)
}

/// Orders a certificate for `domains`. Returns its key and its chain in PEM.
pub(crate) async fn order(
    client: HttpClient,
    credentials: Value,
    domains: &[String],
    challenges: &Challenges,
) -> Result<String, Error> {
    let builder = Account::builder_with_http(Box::new(Requests(client)));
    let account = builder.from_credentials(serde_json::from_value(credentials)?).await?;
    let names: Vec<Identifier> = domains.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    prove_names(&mut order, challenges).await?;
    if order.poll_ready(&CHECKS).await? != OrderStatus::Ready {
        return Err(refusal(&mut order).await);
    }
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&CHECKS).await?;
    Ok(format!("{key}\n{chain}"))
}

/// Adds a certificate to `challenges` for each name that the authority has not checked recently, and lets it
/// begin.
async fn prove_names(order: &mut Order, challenges: &Challenges) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
        let mut challenge = challenge.ok_or(Error::Unsupported("the challenge tls-alpn-01"))?;
        let name = challenge.identifier().to_string();
        let certificate = proof(&name, challenge.key_authorization().digest().as_ref())?;
        challenges.lock().insert(name, Arc::new(certificate));
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Makes the certificate that proves `name`. `digest` is the value that the authority expects in it.
fn proof(name: &str, digest: &[u8]) -> Result<CertifiedKey, Error> {
    let failed = |error: rcgen::Error| Error::Other(error.into());
    let key = KeyPair::generate().map_err(failed)?;
    let mut params = CertificateParams::new(vec![name.to_owned()]).map_err(failed)?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key).map_err(failed)?;
    let key = any_ecdsa_type(&key.into()).map_err(|error| Error::Other(error.into()))?;
    // Without the check that both fit together: it does not know this extension, which is critical.
    Ok(CertifiedKey::new(vec![certificate.into()], key))
}

/// Returns why the authority has refused an order.
async fn refusal(order: &mut Order) -> Error {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if let Ok(state) = authorization.refresh().await
            && let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.clone())
        {
            return problem.into();
        }
    }
    Error::Other("the order was refused without a reason".into())
}
