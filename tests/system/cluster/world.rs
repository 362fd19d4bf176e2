//! Two servers of one drive in network namespaces, their engines, and a balancer that gives them one address.
//!
//! In each namespace, the engines have their ports on the loopback address. So a server can be cut off from
//! one engine, while the other server and all clients still reach theirs.

use super::run::{Run, at_last};
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::namespace::Namespace;
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::server::{Place, Server};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use larder_testkit::postgres::{self, Postgres};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

/// The port of both servers.
const PORT: u16 = 4918;
/// Where the copy is in its bucket.
const PREFIX: &str = "drive";
/// With these, the log has segments of 4 MiB, and all but four of them are evicted.
const EAGER_COPY: [&str; 4] = ["--copy-lag", "1s", "--copy-local-size", "16MiB"];
/// Time limit of the answer to a question about health.
const HEALTH_WITHIN: Duration = Duration::from_secs(1);
/// The time between two such questions.
const HEALTH_PAUSE_MS: u64 = 250;

/// All that can fail.
pub struct World {
    pub machines: [Machine; 2],
    /// The primary, and its synchronous standby.
    pub databases: [Postgres; 2],
    pub bucket: Bucket,
    key: String,
}

/// The machine of a server.
pub struct Machine {
    pub name: &'static str,
    pub address: SocketAddr,
    pub server: Option<Server>,
    pub place: Place,
}

impl World {
    /// Starts everything. Returns `None` if this user may not create network namespaces.
    pub fn new(random: &mut Random) -> Option<World> {
        let namespaces = [("one", Namespace::new()?), ("two", Namespace::new()?)];
        let primary = Postgres::start().expect("PostgreSQL is installed");
        let standby = primary.start_standby(postgres::Machine::default());
        let bucket = Bucket::start();
        let key = blake3::hash(&random.bytes(32)).to_string();
        let ports = [&primary, &standby].map(|database| database.address().port());
        let drive = format!("postgres://larder@127.0.0.1:{},127.0.0.1:{}/postgres", ports[0], ports[1]);
        let machines = namespaces.map(|(name, namespace)| {
            for engine in [primary.address(), standby.address(), bucket.address()] {
                Proxy::on(namespace.listen(engine.port()), engine);
            }
            let address = SocketAddr::new(namespace.address(), PORT);
            let place = with_key(&key).in_namespace(namespace).on_port(PORT);
            let place = place.with(&["--copy", &bucket.url(PREFIX), "--drive", &drive]).with(&EAGER_COPY);
            Machine { name, address, server: Some(place.spawn()), place }
        });
        Some(World { machines, databases: [primary, standby], bucket, key })
    }

    /// Waits until a server says that it is healthy, and returns its index. Panics if one has ended.
    #[track_caller]
    pub fn owner(&self) -> usize {
        at_last("an owner", || {
            for machine in &self.machines {
                assert!(machine.server.as_ref().is_some_and(Server::lives), "{} has ended", machine.name);
            }
            self.machines.iter().position(|machine| is_healthy(machine.address))
        })
    }

    /// Returns a place for a server that knows nothing but the bucket and the key.
    pub fn empty_machine(&self) -> Place {
        with_key(&self.key).with(&["--from", &self.bucket.url(PREFIX)])
    }
}

impl Machine {
    /// Returns the process id of the server.
    pub fn id(&self) -> i32 {
        self.server.as_ref().expect("the server runs").id()
    }

    /// Drops all packets to and from these ports, without an answer.
    pub fn cut(&self, ports: &[u16]) {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let ports = ports.join(", ");
        self.filter(&format!("tcp dport {{ {ports} }} drop; tcp sport {{ {ports} }} drop;"));
    }

    /// Drops all packets.
    pub fn isolate(&self) {
        self.filter("policy drop;");
    }

    /// Lets all packets pass, also those that are sent again since the cut.
    pub fn mend(&self) {
        self.nft("flush ruleset");
    }

    fn filter(&self, rules: &str) {
        for hook in ["input", "postrouting"] {
            self.nft(&format!(
                "table ip cut {{ chain at_{hook} {{ type filter hook {hook} priority 0; {rules} }}; }}"
            ));
        }
    }

    fn nft(&self, script: &str) {
        let mut nft = Command::new(crate::support::found("nft").expect("nft is installed"));
        nft.arg(script);
        process::run(&mut self.place.inside(nft), 60).ok();
    }
}

/// Sends the connections of `balancer` to the other one of `servers` whenever only that is healthy, until the
/// run is over. Until then, it leaves clients with a server that is not.
pub fn balance(run: &Run, balancer: &Proxy, servers: [SocketAddr; 2]) {
    let mut chosen = 0;
    while run.goes_on_after(HEALTH_PAUSE_MS) {
        if !is_healthy(servers[chosen]) && is_healthy(servers[1 - chosen]) {
            chosen = 1 - chosen;
            balancer.redirect(Some(servers[chosen]));
        }
    }
}

fn is_healthy(server: SocketAddr) -> bool {
    let answer = Client::anonymous(server).impatient(HEALTH_WITHIN).send("GET", "/healthz", &[], b"");
    answer.is_ok_and(|answer| answer.status == 200)
}

/// Returns a place whose servers have the key of the copy, and access to its bucket.
fn with_key(key: &str) -> Place {
    let place = Place::new();
    let file = place.path("copy-key");
    fs::write(&file, key).expect("the key is written");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("the mode is changed");
    let place = place.with(&["--copy-key", text(&file)]);
    Bucket::ENV.iter().fold(place, |place, (name, value)| place.with_variable(name, value))
}
