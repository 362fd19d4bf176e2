//! Sends bytes to a server, and collects the answers until it closes the connection.

use crate::support::http::{self, Answer};
use crate::support::server::PASSWORD;
use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// The time in which a server answers nearly every whole request.
const BRIEFLY: Duration = Duration::from_millis(20);

/// When a client closes its sending side. The server takes that for leaving.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Leaves {
    /// Never, so that only the server can end the connection.
    Never,
    /// Once it has an answer.
    Answered,
    /// Once an answer begins, or after [`BRIEFLY`]: its request may be incomplete.
    Soon,
}

/// The reaction of a server to a connection.
#[derive(Debug)]
pub struct Reply {
    /// Its answers, in order.
    pub answers: Vec<Answer>,
    /// True if it closed the connection in time.
    pub closed: bool,
    /// Time until then.
    pub took: Duration,
}

impl Reply {
    /// Returns the status of the only answer, or 0 if there is none.
    ///
    /// # Panics
    /// If there are two.
    #[track_caller]
    pub fn status(&self) -> u16 {
        assert!(self.answers.len() < 2, "two answers: {:?}", self.answers);
        self.answers.first().map_or(0, |answer| answer.status)
    }
}

/// Returns the header fields of a valid request, with line ends.
pub fn fields(address: SocketAddr) -> String {
    let authorization = http::base64(format!("admin:{PASSWORD}").as_bytes());
    format!("Host: {}\r\nAuthorization: Basic {authorization}\r\n", address)
}

/// Sends `bytes`, and reads answers until the server closes the connection, for at most `limit_s` seconds.
pub fn talk(address: SocketAddr, bytes: &[u8], leaves: Leaves, limit_s: u64) -> Reply {
    let limit = Duration::from_secs(limit_s);
    let started = Instant::now();
    let mut stream = TcpStream::connect_timeout(&address, limit).expect("the server accepts");
    stream.set_write_timeout(Some(limit)).expect("timeout was set");
    // A server may refuse a message and close before it has read everything.
    if stream.write_all(bytes).is_ok() && leaves == Leaves::Soon {
        stream.set_read_timeout(Some(BRIEFLY)).expect("timeout was set");
        let _ = stream.peek(&mut [0]);
        let _ = stream.shutdown(Shutdown::Write);
    }
    stream.set_read_timeout(Some(limit)).expect("timeout was set");
    drain(stream, started, leaves)
}

/// Reads answers until the server closes the connection, or until the timeout of the stream.
pub fn drain(stream: TcpStream, started: Instant, leaves: Leaves) -> Reply {
    let mut stream = BufReader::new(stream);
    let mut answers = Vec::new();
    let closed = loop {
        match http::read_answer(&mut stream, false) {
            Ok(answer) => {
                answers.push(answer);
                if leaves == Leaves::Answered {
                    let _ = stream.get_ref().shutdown(Shutdown::Write);
                }
            }
            Err(e) if [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&e.kind()) => break false,
            // Closed, reset, or data that is not an answer, which is read to its end.
            Err(_) => break stream.read_to_end(&mut Vec::new()).is_ok_and(|_| true) || reset(&mut stream),
        }
    };
    Reply { answers, closed, took: started.elapsed() }
}

fn reset(stream: &mut BufReader<TcpStream>) -> bool {
    let error = stream.read(&mut [0]).err().map(|e| e.kind());
    error.is_none_or(|kind| ![ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&kind))
}
