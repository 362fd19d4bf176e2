//! A WebDAV client.

use crate::clock;
use crate::files::Files;
use larder_core::{Error, ErrorKind, Result};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

pub struct Phone {
    pub server: SocketAddr,
    pub token: String,
}

impl Phone {
    fn request(&self, method: &str, path: &str, to: Option<&str>, body: &[u8]) -> Result<()> {
        clock::tick();
        let Self { server, token } = self;
        let mut head = format!(
            "{method} {} HTTP/1.1\r\nHost: {server}\r\nAuthorization: Bearer {token}\r\n\
             Connection: close\r\nContent-Length: {}\r\n",
            url(path),
            body.len()
        );
        if let Some(to) = to {
            head += &format!("Destination: {}\r\n", url(to));
        }

        let response = self.exchange(&[head.as_bytes(), b"\r\n", body].concat());
        let response = response.map_err(|e| Error::io("send a request", e))?;
        match response.split(' ').nth(1) {
            Some("201" | "204") => Ok(()),
            Some("507") => Err(Error::new(ErrorKind::QuotaExceeded, response)),
            _ => Err(Error::invalid(response)),
        }
    }

    fn exchange(&self, request: &[u8]) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.server)?;
        stream.write_all(request)?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

fn url(path: &str) -> String {
    format!("/dav/{}", path.replace(' ', "%20"))
}

impl Files for Phone {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        self.request("PUT", path, None, bytes)
    }

    fn make_folder(&mut self, path: &str) -> Result<()> {
        self.request("MKCOL", path, None, b"")
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        self.request("MOVE", from, Some(to), b"")
    }

    fn copy(&mut self, from: &str, to: &str) -> Result<()> {
        self.request("COPY", from, Some(to), b"")
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        self.request("DELETE", path, None, b"")
    }
}
