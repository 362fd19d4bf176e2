//! Accepts connections on any listening socket.

use rustix::net::{SocketFlags, accept_with};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// Pause after accept(2) failed, for example because no file descriptors are left.
const PAUSE: Duration = Duration::from_millis(100);
/// The most connections that are taken from a socket while it is closed. Others may arrive all the time.
const WAITING_MAX: usize = 1024;

/// Returns the next connection that `accept` yields, and waits for a moment after each error.
///
/// # Cancel safety
/// Dropping the future loses no connection if the futures of `accept` lose none.
pub async fn next_connection<T, F>(accept: impl Fn() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Closes a listening socket that does not block. Returns the connections that the kernel had established and
/// that were not accepted yet, so that their clients still get an answer. They do not block either.
pub fn close<S: From<OwnedFd>>(listener: impl AsFd) -> Vec<S> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let waiting = std::iter::from_fn(|| accept_with(&listener, flags).ok());
    waiting.take(WAITING_MAX).map(S::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::io::{Read, Write};
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn accepting_goes_on_after_an_error() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
        let calls = Cell::new(0);
        let accept = || {
            calls.set(calls.get() + 1);
            let call = calls.get();
            async move { if call < 2 { Err(io::Error::other("no descriptors are left")) } else { Ok(call) } }
        };
        assert_eq!(runtime.block_on(next_connection(accept)), 2);
    }

    #[test]
    fn clients_that_wait_when_a_socket_is_closed_are_not_lost() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).expect("the socket is created");
        listener.set_nonblocking(true).expect("the socket does not block");
        let clients = [(); 2].map(|()| UnixStream::connect(&path).expect("the kernel accepts"));
        let waiting: Vec<UnixStream> = close(listener);
        assert_eq!(waiting.len(), clients.len());
        for mut socket in waiting {
            socket.write_all(b"x").expect("the client is connected");
        }
        for mut client in clients {
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).expect("the answer is read");
            assert_eq!(answer, b"x");
        }
        assert!(UnixStream::connect(&path).is_err(), "the socket is closed");
    }
}
