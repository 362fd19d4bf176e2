//! Shows the files of a room's transfer in the device's list, and obeys the user's controls.
//!
//! The content is one stream. A paused file therefore holds up the files behind it, and canceling a
//! file cancels all of them.

use larder_core::{Error, ErrorCode, Result};
use larder_policy::Direction;
use larder_rest_proto::{TransferCause, TransferDirection};
use larder_sync::{ControlListener, LocalTransfer, LocalTransfers, TransferControl};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

pub(super) struct ListedFiles {
    transfers: LocalTransfers,
    pub(super) direction: Direction,
    state: RefCell<State>,
    controls: watch::Sender<()>,
    _listener: Arc<ControlListener>,
}

#[derive(Default)]
struct State {
    /// Each file that has content, and its place in the stream.
    files: Vec<(PathBuf, Range<u64>)>,
    /// The entries of the files that end after `position`.
    unfinished: VecDeque<LocalTransfer>,
    position: u64,
    /// The file that a pause has last stopped.
    paused: Option<PathBuf>,
}

impl ListedFiles {
    pub(super) fn new(transfers: &LocalTransfers, direction: Direction) -> Self {
        let controls = watch::Sender::default();
        let sender = controls.clone();
        let listener: Arc<ControlListener> = Arc::new(move || sender.send_replace(()));
        transfers.subscribe(&listener);
        Self {
            transfers: transfers.clone(),
            direction,
            state: RefCell::default(),
            controls,
            _listener: listener,
        }
    }

    /// Replaces the files with those at these paths and of these sizes.
    pub(super) fn set(&self, files: impl Iterator<Item = (PathBuf, u64)>) {
        let mut state = State::default();
        let mut start = 0;
        for (path, size_bytes) in files.filter(|(_, size_bytes)| *size_bytes > 0) {
            state.files.push((path, start..start + size_bytes));
            start += size_bytes;
        }

        self.start_over(&mut state);
        self.state.replace(state);
    }

    fn start_over(&self, state: &mut State) {
        let (direction, cause) = match self.direction {
            Direction::Up => (TransferDirection::Up, TransferCause::Send),
            Direction::Down => (TransferDirection::Down, TransferCause::Receive),
        };
        state.position = 0;
        state.unfinished.clear();
        for (path, range) in &state.files {
            let size_bytes = range.end - range.start;
            let transfer = self
                .transfers
                .queue(direction, cause, path.clone(), size_bytes);
            state.unfinished.push_back(transfer);
        }
    }

    /// Records that the receiver has the content up to `position`.
    pub(super) fn set_position(&self, position: u64) {
        let state = &mut *self.state.borrow_mut();
        if position < state.position {
            self.start_over(state);
        }

        let before = std::mem::replace(&mut state.position, position);
        while let Some(transfer) = state.unfinished.front() {
            let (_, range) = &state.files[state.files.len() - state.unfinished.len()];
            if position < range.end {
                let bytes = position - before.max(range.start);
                // The first step may cover what an earlier run has transferred.
                let skipped_bytes = if before == 0 { bytes } else { 0 };
                transfer.record_skipped(skipped_bytes);
                transfer.record_transferred(bytes - skipped_bytes);
                return;
            }
            state.unfinished.pop_front();
        }
    }

    /// Runs `work`, which moves this range of the content. Fails with a [held](Error::is_held)
    /// error as soon as a file in the range is paused.
    pub(super) async fn unless_paused<T>(
        &self,
        range: Range<u64>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let paused = self.wait_for(|state| {
            let first = state
                .files
                .partition_point(|(_, file)| file.end <= range.start);
            let (path, _) = state.files[first..]
                .iter()
                .take_while(|(_, file)| file.start < range.end)
                .find(|(path, _)| self.transfers.is_paused(path))?;
            Some(path.clone())
        });
        let path = tokio::select! {
            biased;
            path = paused => path,
            result = work => return result,
        };

        let error = Error::unavailable(format!("{} is paused", path.display()));
        self.state.borrow_mut().paused = Some(path);
        Err(error.held())
    }

    /// Waits until the file that has last failed [`ListedFiles::unless_paused`] is not paused.
    pub(super) async fn resumed(&self) {
        let paused = self.state.borrow_mut().paused.take();
        if let Some(path) = paused {
            self.wait_for(|_| (!self.transfers.is_paused(&path)).then_some(()))
                .await;
        }
    }

    /// Waits until the user cancels a file, and returns the command's error.
    pub(super) async fn canceled(&self) -> Error {
        self.wait_for(|state| {
            let mut controls = state.unfinished.iter().map(LocalTransfer::control);
            controls.find(|control| *control == TransferControl::Cancel)
        })
        .await;
        Error::denied("the transfer was canceled").with_code(ErrorCode::TransferCancelled)
    }

    /// Calls `find` now and after each of the user's commands, until it finds something.
    async fn wait_for<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut controls = self.controls.subscribe();
        loop {
            if let Some(found) = find(&self.state.borrow()) {
                return found;
            }
            controls.changed().await.expect("`self` owns the sender");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn files_follow_the_stream_and_a_paused_file_holds_only_its_range() {
        let transfers = LocalTransfers::default();
        let files = ListedFiles::new(&transfers, Direction::Up);
        let sizes = [("/a", 10), ("/empty", 0), ("/b", 10)];
        files.set(sizes.into_iter().map(|(path, size)| (path.into(), size)));
        for (position, expected) in [(4, &[4, 0][..]), (13, &[3]), (20, &[]), (2, &[2, 0])] {
            files.set_position(position);
            let done: Vec<_> = transfers.list().iter().map(|row| row.done_bytes).collect();
            assert_eq!(done, expected);
        }

        transfers.set_paused(["/b".into()].into());
        let run = |range| files.unless_paused(range, async { Ok(()) }).now_or_never();
        assert!(matches!(run(0..10), Some(Ok(()))));
        assert!(matches!(run(5..11), Some(Err(error)) if error.is_held()));
        assert!(files.resumed().now_or_never().is_none());

        transfers.cancel("/b".as_ref());
        assert!(files.canceled().now_or_never().is_some());
    }
}
