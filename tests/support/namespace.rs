//! A network namespace for a server, connected to the main namespace by a veth pair. Source:
//! ip-netns(8), veth(4).

use super::process;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::ffi::OsStr;
use std::fs::File;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Command timeout, in seconds. A command that takes longer is considered hung.
const TIMEOUT_S: u64 = 30;

/// The number of namespaces that this process has created.
static CREATED: AtomicU32 = AtomicU32::new(0);

/// A network namespace. Dropping it deletes it.
pub struct Namespace {
    name: String,
    address: IpAddr,
}

impl Namespace {
    /// Creates a namespace. Returns `None` if the user lacks permission.
    pub fn new() -> Option<Namespace> {
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let id = std::process::id();
        let name = format!("larder-{id}-{number}");
        // Interface names have at most 15 bytes.
        let outer_link = format!("ld{id}-{number}");
        let inner_link = format!("le{id}-{number}");
        if !ip(&["netns", "add", &name]) {
            return None;
        }
        // Derive the subnet from the process id. Concurrent test processes often have consecutive
        // ids, so a process's later namespaces use a large stride to avoid their subnets.
        let slot = id.wrapping_add(number * 4099) % (1 << 15);
        // 198.18.0.0/15 is reserved for benchmarks of network devices. Source: RFC 2544 § C.2.2.
        let net = format!("198.{}.{}", 18 + (slot >> 14), (slot >> 6) & 255);
        let outer_address = (slot & 63) * 4 + 1;
        let inner_address = (slot & 63) * 4 + 2;
        let namespace = Namespace {
            address: format!("{net}.{inner_address}")
                .parse()
                .expect("the address is valid"),
            name,
        };
        let name = &namespace.name;
        let outer_address = format!("{net}.{outer_address}/30");
        let inner_address = format!("{net}.{inner_address}/30");
        let commands: [&[&str]; 6] = [
            &[
                "link",
                "add",
                &outer_link,
                "type",
                "veth",
                "peer",
                "name",
                &inner_link,
                "netns",
                name,
            ],
            &["addr", "add", &outer_address, "dev", &outer_link],
            &["link", "set", &outer_link, "up"],
            &[
                "-n",
                name,
                "addr",
                "add",
                &inner_address,
                "dev",
                &inner_link,
            ],
            &["-n", name, "link", "set", &inner_link, "up"],
            &["-n", name, "link", "set", "lo", "up"],
        ];
        commands
            .iter()
            .all(|arguments| ip(arguments))
            .then_some(namespace)
    }

    /// Creates `count` namespaces that can reach only each other, over a bridge in the first
    /// namespace. Their addresses start with `network`, such as `10.9.0.`. Returns `None` if the
    /// user lacks permission.
    pub fn bridged(network: &str, count: usize) -> Option<Vec<Namespace>> {
        let mut namespaces: Vec<Namespace> = Vec::new();
        for host in 1..=count {
            let name = format!(
                "larder-{}-{}",
                std::process::id(),
                CREATED.fetch_add(1, Ordering::Relaxed)
            );
            let address: IpAddr = format!("{network}{host}")
                .parse()
                .expect("the address is valid");
            ip(&["netns", "add", &name]).then_some(())?;
            namespaces.push(Namespace {
                name: name.clone(),
                address,
            });
            let first = &namespaces[0].name;
            let link = if host == 1 {
                format!("-n {name} link add lan address 02:00:00:00:00:01 type bridge")
            } else {
                let pair =
                    format!("-n {first} link add port{host} type veth peer name lan netns {name}");
                format!("{pair};-n {first} link set port{host} master lan up")
            };
            let prefix = if address.is_ipv4() { "24" } else { "64 nodad" };
            let add_address = format!("-n {name} addr add {address}/{prefix} dev lan");
            let commands =
                format!("{link};{add_address};-n {name} link set lan up;-n {name} link set lo up");
            commands
                .split(';')
                .all(|command| ip(&command.split(' ').collect::<Vec<_>>()))
                .then_some(())?;
        }
        Some(namespaces)
    }

    /// Returns the namespace's IP address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns a socket that listens on this port of the loopback address in the namespace.
    pub fn listen(&self, port: u16) -> TcpListener {
        let namespace =
            File::open(format!("/run/netns/{}", self.name)).expect("the namespace exists");
        // A socket stays in the namespace of the thread that created it.
        let inside = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            TcpListener::bind(("127.0.0.1", port))
        });
        inside
            .join()
            .expect("the thread does not panic")
            .expect("the port is free in the namespace")
    }

    /// Wraps `command` to run in the network namespace. It still shares our files and mounts.
    pub fn enter(&self, command: &Command) -> Command {
        let mut inside = Command::new("nsenter");
        inside
            .arg(format!("--net=/run/netns/{}", self.name))
            .arg("--")
            .arg(command.get_program());
        inside.args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        inside
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        ip(&["netns", "delete", &self.name]);
    }
}

fn ip<A: AsRef<OsStr>>(arguments: &[A]) -> bool {
    process::run(Command::new("ip").args(arguments), TIMEOUT_S).code() == 0
}
