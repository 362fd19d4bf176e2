//! The addresses of one server, and which of them is in use.

use larder_core::Error;
use larder_device_proto::is_local;
use larder_http::client::is_loopback;
use parking_lot::Mutex;
use std::net::IpAddr;
use tokio::sync::watch;

/// The suffixes of host names that only resolve on a local network. Sources: RFC 6762, RFC 8375,
/// and common practice in routers.
const LOCAL_SUFFIXES: [&str; 4] = [".local", ".home.arpa", ".lan", ".internal"];

/// The URLs at which a server may be reachable. All clients of a device share them.
pub(crate) struct Addresses {
    state: Mutex<State>,
    /// Held while the addresses are probed.
    pub(crate) probing: tokio::sync::Mutex<()>,
    /// The URL of the user's latest login.
    login: watch::Sender<String>,
}

struct State {
    /// The URLs without a trailing slash, best first. Never empty.
    candidates: Vec<String>,
    current: String,
    /// True if `current` has failed or was never probed.
    is_in_doubt: bool,
    /// The number of finished rounds of probes.
    rounds: u64,
}

impl Addresses {
    pub(crate) fn new(url: &str) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        Self {
            login: watch::Sender::new(url.clone()),
            state: Mutex::new(State {
                candidates: vec![url.clone()],
                current: url,
                is_in_doubt: true,
                rounds: 0,
            }),
            probing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn current(&self) -> String {
        self.state.lock().current.clone()
    }

    /// Replaces the candidates, unless `urls` is empty. The first is the URL of the latest login.
    /// The order counts among those that are equally near.
    pub(crate) fn set(&self, urls: &[String]) {
        let mut candidates: Vec<String> = Vec::new();
        for url in urls.iter().map(|url| url.trim_end_matches('/')) {
            if candidates.iter().all(|known| known != url) {
                candidates.push(url.to_owned());
            }
        }
        let Some(first) = candidates.first().cloned() else {
            return;
        };
        candidates.sort_by_key(|url| !is_on_local_network(url));

        let mut state = self.state.lock();
        let is_new_login = *self.login.borrow() != first;
        if is_new_login || !candidates.contains(&state.current) {
            state.current.clone_from(&first);
        }
        state.is_in_doubt |= state.candidates != candidates;
        state.candidates = candidates;
        if is_new_login {
            self.login.send_replace(first);
        }
    }

    /// Waits until the user logs in at another address, or until [`Addresses::abandon_current`].
    /// Returns the error for the calls in progress, which would otherwise wait until they time out.
    pub(crate) async fn replaced(&self) -> Error {
        // This cannot fail, because `self` owns the sender.
        let _ = self.login.subscribe().changed().await;
        Error::unavailable("the route to the server has changed")
    }

    /// Ends the calls in progress, and lets the next one choose an address again.
    pub(crate) fn abandon_current(&self) {
        self.doubt();
        self.login.send_modify(|_| {});
    }

    /// Records that the current address has failed.
    pub(crate) fn doubt(&self) {
        self.state.lock().is_in_doubt = true;
    }

    /// Doubts the current address if there is a better one, which may have become reachable.
    pub(crate) fn doubt_unless_best(&self) {
        let mut state = self.state.lock();
        state.is_in_doubt |= state.current != state.candidates[0];
    }

    /// Returns the URLs to probe, best first, and the number of this round. Returns `None` if there
    /// is no reason or no choice.
    pub(crate) fn to_probe(&self) -> Option<(Vec<String>, u64)> {
        let state = self.state.lock();
        let has_choice = state.is_in_doubt && state.candidates.len() > 1;
        has_choice.then(|| (state.candidates.clone(), state.rounds))
    }

    /// Returns the current URL if it is in doubt, and no certificate will show who answers there.
    pub(crate) fn doubtful_plain_url(&self) -> Option<String> {
        let state = self.state.lock();
        let is_doubtful =
            state.is_in_doubt && state.current.parse().is_ok_and(|url| is_plain_remote(&url));
        is_doubtful.then(|| state.current.clone())
    }

    /// Records the best URL that answered a round of probes, if any did.
    pub(crate) fn finish_round(&self, answered: Option<&str>) {
        let mut state = self.state.lock();
        state.rounds += 1;
        if let Some(url) = answered.filter(|url| state.candidates.iter().any(|known| known == url))
        {
            state.current = url.to_owned();
            state.is_in_doubt = false;
        }
    }
}

/// Returns true if `url` only works inside a private network, which may be a VPN.
pub fn is_private_url(url: &str) -> bool {
    is_on_local_network(url) || host_of(url).parse().is_ok_and(is_local)
}

/// Returns true if `url` leads to another machine without TLS.
pub(crate) fn is_plain_remote(url: &http::Uri) -> bool {
    url.scheme_str() == Some("http") && !is_loopback(url)
}

fn host_of(url: &str) -> String {
    let uri: Option<http::Uri> = url.parse().ok();
    let host = uri.as_ref().and_then(http::Uri::host).unwrap_or_default();
    host.trim_matches(['[', ']']).to_owned()
}

/// Returns true if the host of `url` is this machine or on its network.
fn is_on_local_network(url: &str) -> bool {
    let host = host_of(url);
    match host.parse::<IpAddr>() {
        // The shared address space of RFC 6598 belongs to a VPN such as Tailscale.
        Ok(IpAddr::V4(address)) => address.is_private() || address.is_loopback(),
        Ok(address) => is_local(address),
        Err(_) => !host.contains('.') || LOCAL_SUFFIXES.iter().any(|suffix| host.ends_with(suffix)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn addresses_on_the_local_network_are_probed_first() {
        let urls = [
            "https://drive.example.org",
            "https://100.101.1.2:4918",
            "https://192.168.1.5:4918",
            "https://nas.local:4918",
        ]
        .map(str::to_owned);
        let addresses = Addresses::new(&urls[0]);
        assert_eq!(addresses.to_probe(), None);

        addresses.set(&urls);
        let (order, _) = addresses.to_probe().expect("there is a choice");
        assert_eq!(order, [2, 3, 0, 1].map(|index| urls[index].clone()));
    }

    #[test]
    fn only_a_login_at_another_address_aborts_calls() {
        let [old, new] = ["https://10.0.0.2", "https://10.0.0.3"];
        let addresses = Addresses::new(old);
        let mut replaced = Box::pin(addresses.replaced());
        assert!((&mut replaced).now_or_never().is_none());

        addresses.set(&[old.into(), new.into()]);
        assert!((&mut replaced).now_or_never().is_none());
        addresses.set(&[new.into(), old.into()]);
        assert!(replaced.now_or_never().is_some());
        assert_eq!(addresses.current(), new);
    }

    #[test]
    fn a_device_keeps_looking_for_the_best_address() {
        let [near, far] = ["https://10.0.0.2", "https://drive.example.org"];
        let addresses = Addresses::new(far);
        addresses.set(&[far.into(), near.into()]);

        for (answered, looks_again) in [(far, true), (near, false)] {
            addresses.finish_round(Some(answered));
            assert_eq!(
                (addresses.current().as_str(), addresses.to_probe()),
                (answered, None)
            );
            addresses.doubt_unless_best();
            assert_eq!(addresses.to_probe().is_some(), looks_again);
        }
    }
}
