//! A two-server cluster in network namespaces, its backends, and a load balancer that gives the
//! servers one address.
//!
//! Each namespace reaches the backends through ports on its own loopback address. A server can
//! therefore be partitioned from one backend without affecting the other server or any client.

use super::run::{Run, eventually};
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::namespace::Namespace;
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::server::{Server, TestEnv};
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
/// The prefix of the backup in its bucket.
const PREFIX: &str = "drive";
/// With these arguments, the log uses 4 MiB segments, and all but four of them are offloaded.
const EAGER_BACKUP: [&str; 4] = ["--backup-interval", "1s", "--backup-local-size", "16MiB"];
/// Timeout of a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between health checks.
const HEALTH_INTERVAL_MS: u64 = 250;

/// All components that can fail.
pub struct Cluster {
    pub machines: [Machine; 2],
    /// The primary database, and its synchronous standby.
    pub databases: [Postgres; 2],
    pub bucket: Bucket,
    key: String,
}

/// The machine of a server.
pub struct Machine {
    pub name: &'static str,
    pub address: SocketAddr,
    pub server: Option<Server>,
    pub env: TestEnv,
}

impl Cluster {
    /// Starts everything. Returns `None` if this user may not create network namespaces.
    pub fn new(random: &mut Random) -> Option<Cluster> {
        let namespaces = [("one", Namespace::new()?), ("two", Namespace::new()?)];
        let primary = Postgres::start().expect("PostgreSQL is installed");
        let standby = primary.start_standby(postgres::Machine::default());
        let bucket = Bucket::start();
        let key = blake3::hash(&random.bytes(32)).to_string();
        let ports = [&primary, &standby].map(|database| database.address().port());
        let database_url = format!(
            "postgres://larder@127.0.0.1:{},127.0.0.1:{}/postgres",
            ports[0], ports[1]
        );
        let machines = namespaces.map(|(name, namespace)| {
            for backend in [primary.address(), standby.address(), bucket.address()] {
                Proxy::with_listener(namespace.listen(backend.port()), backend);
            }
            let address = SocketAddr::new(namespace.address(), PORT);
            let env = env_with_key(&key).in_namespace(namespace).on_port(PORT);
            let env = env
                .with_args(&["--backup", &bucket.url(PREFIX), "--cluster", &database_url])
                .with_args(&EAGER_BACKUP);
            Machine {
                name,
                address,
                server: Some(env.spawn()),
                env,
            }
        });
        Some(Cluster {
            machines,
            databases: [primary, standby],
            bucket,
            key,
        })
    }

    /// Waits until a server reports that it is healthy, and returns its index. Panics if either
    /// server has exited.
    #[track_caller]
    pub fn wait_for_primary(&self) -> usize {
        eventually("a primary", || {
            for machine in &self.machines {
                assert!(
                    machine.server.as_ref().is_some_and(Server::is_alive),
                    "{} has exited",
                    machine.name
                );
            }
            self.machines
                .iter()
                .position(|machine| is_healthy(machine.address))
        })
    }

    /// Returns a test environment for a server that has only the bucket and the key. It is a view,
    /// because a restore must not take over the backup of a cluster.
    pub fn empty_machine(&self) -> TestEnv {
        env_with_key(&self.key).with_args(&[
            "--restore-from",
            &self.bucket.url(PREFIX),
            "--at",
            "0s",
        ])
    }
}

impl Machine {
    /// Returns the process id of the server.
    pub fn id(&self) -> i32 {
        self.server.as_ref().expect("the server is running").id()
    }

    /// Silently drops all packets to and from these ports.
    pub fn block_ports(&self, ports: &[u16]) {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let ports = ports.join(", ");
        self.filter(&format!(
            "tcp dport {{ {ports} }} drop; tcp sport {{ {ports} }} drop;"
        ));
    }

    /// Drops all packets.
    pub fn isolate(&self) {
        self.filter("policy drop;");
    }

    /// Lets all packets through again, including retransmissions of dropped packets.
    pub fn heal(&self) {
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
        let mut nft = Command::new(crate::support::find_program("nft").expect("nft is installed"));
        nft.arg(script);
        process::run(&mut self.env.wrap_in_namespace(nft), 60).ok();
    }
}

/// Until the run is over, switches `balancer` to the other server whenever only that server is
/// healthy. While neither is healthy, clients stay with the current server.
pub fn balance(run: &Run, balancer: &Proxy, servers: [SocketAddr; 2]) {
    let mut chosen = 0;
    while run.sleep_while_running(HEALTH_INTERVAL_MS) {
        if !is_healthy(servers[chosen]) && is_healthy(servers[1 - chosen]) {
            chosen = 1 - chosen;
            balancer.redirect(Some(servers[chosen]));
        }
    }
}

fn is_healthy(server: SocketAddr) -> bool {
    let response =
        Client::anonymous(server)
            .with_timeout(HEALTH_TIMEOUT)
            .send("GET", "/healthz", &[], b"");
    response.is_ok_and(|response| response.status == 200)
}

/// Returns a test environment whose servers have the backup key and the bucket credentials.
fn env_with_key(key: &str) -> TestEnv {
    let env = TestEnv::new();
    let file = env.path("backup-key");
    fs::write(&file, key).expect("the key is written");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("the mode is changed");
    let env = env.with_args(&["--backup-key", text(&file)]);
    Bucket::ENV
        .iter()
        .fold(env, |env, (name, value)| env.with_env_var(name, value))
}
