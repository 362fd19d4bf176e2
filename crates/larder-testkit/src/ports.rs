//! Allocates TCP ports for servers that need to know their port in advance, or keep it across a
//! restart.

use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};

/// The first port of the range. The range lies below Linux's ephemeral range, so the kernel does
/// not assign these ports to other sockets.
const FIRST_PORT: u32 = 20_000;
/// The number of ports in the range.
const PORT_COUNT: u32 = 10_000;

/// Returns an unused TCP port. No other test gets the same port until this process exits, even
/// while nothing listens on the port. Consecutive calls usually return consecutive ports.
///
/// # Panics
/// Panics if no port is left.
pub fn free_port() -> u16 {
    static PORTS_TRIED: AtomicU32 = AtomicU32::new(0);
    // Start at a different port in each process, so that one run rarely reuses the ports of the
    // last run.
    let offset = std::process::id() % 100 * (PORT_COUNT / 100);
    loop {
        let tried = PORTS_TRIED.fetch_add(1, Ordering::Relaxed);
        assert!(tried < PORT_COUNT, "no port is free");
        let port = (FIRST_PORT + (offset + tried) % PORT_COUNT) as u16;
        // Probe by connecting. A listener could be inherited by a child that another thread is
        // spawning, and would then occupy the port until that child calls exec.
        if claim(port) && TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            return port;
        }
    }
}

/// Claims `port` among all test processes by leaking an abstract Unix socket, which the kernel
/// releases when the process exits. Returns false if the port is already claimed.
#[cfg(target_os = "linux")]
fn claim(port: u16) -> bool {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let name = SocketAddr::from_abstract_name(format!("larder-test-port-{port}"))
        .expect("the name is short");
    UnixDatagram::bind_addr(&name).map(std::mem::forget).is_ok()
}

/// Other systems have no abstract sockets, so ports are unique only within a process.
#[cfg(not(target_os = "linux"))]
fn claim(_port: u16) -> bool {
    true
}
