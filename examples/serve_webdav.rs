//! Serves an empty in-memory drive over WebDAV, without authentication.
//!
//! Run with `cargo run --example serve_webdav [ADDRESS:PORT]`.

use hyper_util::rt::TokioIo;
use larder_core::Role;
use larder_dav::{DavService, DavSettings, User};
use larder_drive::{Clock, Drive, DriveDeps};
use larder_store::{KvCatalog, memory::MemoryChunks, memory::MemoryKv};
use std::{error::Error, io::Read, sync::Arc};

fn random(bytes: &mut [u8]) {
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(bytes))
        .expect("random bytes were read");
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let clock = Clock::system();
    let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
    let drive = Drive::open(
        DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog,
            clock,
            random,
        },
        Default::default(),
    )?;
    let service = DavService::new(drive, DavSettings::home(0, 0, random));
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:0".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}/dav/home/", listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        let service = service.clone();
        let response = hyper::service::service_fn(move |request| {
            let service = service.clone();
            let user = User {
                name: "guest".to_owned(),
                role: Role::Editor,
                may_star: true,
                device: None,
            };
            async move { Ok::<_, !>(service.handle(request, user).await) }
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), response),
        );
    }
}
