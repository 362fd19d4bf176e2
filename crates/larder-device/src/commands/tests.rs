//! Tests both ends of a command's connection together.

use super::*;
use larder_bandwidth::limit_table::LimitTable;
use larder_bandwidth::limiter::Limiter;
use larder_client::{Flow, RateLimiter};
use larder_policy::{Direction, Rate, StreamClass, Timetable};
use larder_rest_proto::{TransferCause, TransferDirection};
use larder_sync::{LocalTransfers, TransferControl};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_command_is_listed_controlled_and_limited_across_a_restart() {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let mut table = LimitTable::default();
    table.global.up = Some(Timetable::always(Some(Rate::mib_per_s(1))));
    let limiter = Limiter::with_fetch_limits(table, |_, _| None);
    runtime.spawn(limiter.clone().run());

    let path = PathBuf::from("/films/100%.mkv");
    let transfers = LocalTransfers::default();
    transfers.set_paused([path.clone()].into());
    let (on_listed, listed) = mpsc::channel();
    transfers.set_queue_listener(move || on_listed.send(()).expect("the test is listening"));

    let services = Mutex::new(Vec::new());
    let connect = || {
        let _entered = runtime.enter();
        let (command, device) = UnixStream::pair().expect("the sockets are created");
        device.set_nonblocking(true).expect("the socket is open");
        let device = tokio::net::UnixStream::from_std(device).expect("the socket is open");
        let (reader, writer) = device.into_split();
        let (limiter, transfers) = (limiter.clone(), transfers.clone());
        let service = async move { serve(&limiter, &transfers, reader, writer).await };
        services.lock().push(runtime.spawn(service));
        Ok(Some(command))
    };
    let deps = LinkDeps {
        direction: Direction::Up,
        connect: &connect,
        notify: &|_| {},
    };

    let command = |link: &DeviceLink| {
        let own = link.transfers();
        let film = own.queue(TransferDirection::Up, TransferCause::Copy, path.clone(), 9);
        assert_eq!(film.control(), TransferControl::Pause);
        listed.recv_timeout(TIMEOUT).expect("the film is listed");

        let service = services.lock().remove(0);
        service.abort();
        let _ = runtime.block_on(service);
        assert!(transfers.list().is_empty());

        let allowed = |flow| {
            let mut stream = link.stream(flow);
            runtime.block_on(poll_fn(|context| {
                stream.poll_allowed(context, StreamClass::Requested, 1 << 30)
            }))
        };
        assert_eq!(allowed(Flow::Down(None)), 1 << 30);
        assert!(allowed(Flow::Up) <= 1 << 20);

        listed.recv_timeout(TIMEOUT).expect("it is listed again");
        assert_eq!(transfers.cancel(&path), 1);
        film.wait_while_paused();
        assert_eq!(film.control(), TransferControl::Cancel);
        Ok(())
    };
    DeviceLink::run(deps, command).expect("the command succeeds");
}
