//! Accepts connections on any listening socket.

use rustix::net::{SocketFlags, accept_with};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// The delay after accept(2) has failed, for example because no file descriptors are left.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of pending connections to accept while closing a socket. The limit is needed
/// because new ones may keep arriving.
const MAX_PENDING: usize = 1024;

/// Returns the next connection from `accept`, pausing briefly after each error.
///
/// # Cancel safety
/// This function is cancel safe if the futures returned by `accept` are.
pub async fn next_connection<T, F>(accept: impl Fn() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Closes a non-blocking listening socket. Returns the connections that the kernel had already
/// established but that were not yet accepted, so that their clients still get a response. The
/// returned sockets are non-blocking too.
pub fn close<S: From<OwnedFd>>(listener: impl AsFd) -> Vec<S> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let waiting = std::iter::from_fn(|| accept_with(&listener, flags).ok());
    waiting.take(MAX_PENDING).map(S::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::io::{Read, Write};
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn keeps_accepting_after_an_error() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("the runtime starts");
        let calls = Cell::new(0);
        let accept = || {
            calls.set(calls.get() + 1);
            let call = calls.get();
            async move {
                if call < 2 {
                    Err(io::Error::other("no descriptors are left"))
                } else {
                    Ok(call)
                }
            }
        };
        assert_eq!(runtime.block_on(next_connection(accept)), 2);
    }

    #[test]
    fn close_returns_pending_connections() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).expect("the socket is created");
        listener
            .set_nonblocking(true)
            .expect("the socket does not block");
        let clients = [(); 2].map(|()| UnixStream::connect(&path).expect("the kernel accepts"));
        let waiting: Vec<UnixStream> = close(listener);
        assert_eq!(waiting.len(), clients.len());
        for mut socket in waiting {
            socket.write_all(b"x").expect("the client is connected");
        }
        for mut client in clients {
            let mut response = Vec::new();
            client
                .read_to_end(&mut response)
                .expect("the response is read");
            assert_eq!(response, b"x");
        }
        assert!(UnixStream::connect(&path).is_err(), "the socket is closed");
    }
}
