//! Sends raw bytes to a server and collects the responses until the server closes the connection.

use crate::support::http::{self, TestResponse};
use crate::support::server::PASSWORD;
use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// The time within which the server responds to nearly every complete request.
const BRIEF_WAIT: Duration = Duration::from_millis(20);

/// When the client shuts down its write side, which the server treats as a disconnect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// Never, so that only the server can close the connection.
    Never,
    /// After receiving a response.
    AfterResponse,
    /// As soon as a response starts to arrive, or else after [`BRIEF_WAIT`], because an incomplete
    /// request gets no response.
    Soon,
}

/// The server's behavior on one connection.
#[derive(Debug)]
pub struct Reply {
    /// The responses, in order.
    pub responses: Vec<TestResponse>,
    /// True if the server closed the connection before the timeout.
    pub closed: bool,
    /// Time until the close or the timeout.
    pub elapsed: Duration,
}

impl Reply {
    /// Returns the status of the only response, or 0 if there is none.
    ///
    /// # Panics
    /// If there is more than one response.
    #[track_caller]
    pub fn status(&self) -> u16 {
        assert!(
            self.responses.len() < 2,
            "two responses: {:?}",
            self.responses
        );
        self.responses.first().map_or(0, |response| response.status)
    }
}

/// Returns the headers of a valid request, each terminated by CRLF.
pub fn valid_headers_for(address: SocketAddr) -> String {
    let authorization = http::base64(format!("admin:{PASSWORD}").as_bytes());
    format!(
        "Host: {}\r\nAuthorization: Basic {authorization}\r\n",
        address
    )
}

/// Sends `bytes` and reads responses until the server closes the connection, with a timeout of
/// `timeout_secs` seconds.
pub fn send_raw(
    address: SocketAddr,
    bytes: &[u8],
    disconnect: Disconnect,
    timeout_secs: u64,
) -> Reply {
    let timeout = Duration::from_secs(timeout_secs);
    let started = Instant::now();
    let mut stream = TcpStream::connect_timeout(&address, timeout).expect("the server accepts");
    stream
        .set_write_timeout(Some(timeout))
        .expect("timeout was set");
    // The server may reject a request and close the connection before reading all of it.
    if stream.write_all(bytes).is_ok() && disconnect == Disconnect::Soon {
        stream
            .set_read_timeout(Some(BRIEF_WAIT))
            .expect("timeout was set");
        let _ = stream.peek(&mut [0]);
        let _ = stream.shutdown(Shutdown::Write);
    }
    stream
        .set_read_timeout(Some(timeout))
        .expect("timeout was set");
    drain(stream, started, disconnect)
}

/// Reads responses until the server closes the connection or the stream times out.
pub fn drain(stream: TcpStream, started: Instant, disconnect: Disconnect) -> Reply {
    let mut stream = BufReader::new(stream);
    let mut responses = Vec::new();
    let closed = loop {
        match http::read_response(&mut stream, false) {
            Ok(response) => {
                responses.push(response);
                if disconnect == Disconnect::AfterResponse {
                    let _ = stream.get_ref().shutdown(Shutdown::Write);
                }
            }
            Err(e) if [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&e.kind()) => {
                break false;
            }
            // The connection was closed or reset, or the data is not a response. Read whatever
            // remains.
            Err(_) => {
                break stream.read_to_end(&mut Vec::new()).is_ok_and(|_| true)
                    || was_reset(&mut stream);
            }
        }
    };
    Reply {
        responses,
        closed,
        elapsed: started.elapsed(),
    }
}

fn was_reset(stream: &mut BufReader<TcpStream>) -> bool {
    let error = stream.read(&mut [0]).err().map(|e| e.kind());
    error.is_none_or(|kind| ![ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&kind))
}
