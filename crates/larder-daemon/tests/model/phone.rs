//! The clients that keep no files: a WebDAV app, and the web app with its REST API.

use crate::clock;
use crate::files::Files;
use crate::http::{HttpClient, encode};
use crate::tree::{in_project, project};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use larder_core::{Error, ErrorKind, Result};
use serde_json::{Value, json};

/// How the phones reach the server.
#[derive(Clone, Copy)]
pub enum Protocol {
    WebDav,
    Rest,
}

pub struct DavApp(pub HttpClient);

impl DavApp {
    fn request(&self, method: &str, path: &str, to: Option<&str>, body: &[u8]) -> Result<()> {
        clock::tick();
        let headers = match to {
            Some(to) => format!("Destination: /dav/{}\r\n", encode(to)),
            None => String::new(),
        };
        let url = format!("/dav/{path}");
        let response = self.0.request(method, &url, &headers, body)?;
        match response.status {
            201 | 204 => Ok(()),
            507 => Err(Error::new(ErrorKind::QuotaExceeded, response.body)),
            _ => Err(Error::invalid(format!("{response:?}"))),
        }
    }
}

impl Files for DavApp {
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

pub struct WebApp(pub HttpClient);

impl WebApp {
    fn change(&self, path: &str, mut change: Value) -> Result<()> {
        clock::tick();
        change["path"] = in_project(path).to_text().into();
        let url = format!("/api/projects/{}/changes", project(path));
        let response = self.0.post(&url, &json!({ "deltas": [change] }))?;
        match response.json()["results"][0]["status"].as_u64() {
            Some(200..300) => Ok(()),
            _ => Err(Error::invalid(format!("{response:?}"))),
        }
    }

    fn move_or_copy(&self, op: &str, from: &str, to: &str) -> Result<()> {
        let mut change =
            json!({ "op": op, "to": in_project(to).to_text(), "on_conflict": "replace" });
        if project(from) != project(to) {
            change["to_project"] = project(to).into();
        }
        self.change(from, change)
    }
}

impl Files for WebApp {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let content = BASE64_STANDARD.encode(bytes);
        let change = json!({ "op": "add", "content": content, "on_conflict": "replace" });
        self.change(path, change)
    }

    fn make_folder(&mut self, path: &str) -> Result<()> {
        self.change(path, json!({ "op": "mkdir" }))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        self.move_or_copy("rename", from, to)
    }

    fn copy(&mut self, from: &str, to: &str) -> Result<()> {
        self.move_or_copy("copy", from, to)
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        self.change(path, json!({ "op": "delete" }))
    }
}
