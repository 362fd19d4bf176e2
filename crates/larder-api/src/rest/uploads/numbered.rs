//! Receives the numbered pieces that clients of Nextcloud send. The program above this crate answers their
//! requests, and joins the pieces at the end. A piece counts only once all of it has arrived.

use super::sums::HashedPiece;
use crate::{Api, BodyError, Incoming};
use bytes::Bytes;
use http_body_util::BodyExt;
use larder_core::{Error, Result};
use larder_gate::{INTAKE_BYTES, Intake};
use larder_team::{Caller, UploadStatus};
use std::pin::Pin;

impl Api {
    /// Stores `body` as the piece `number` of an upload that [`larder_team::Uploads::start_numbered`] has
    /// started. Must run on a tokio runtime.
    ///
    /// # Errors
    /// `Invalid` if the body ends early; errors of [`larder_team::Uploads::begin_numbered`] and
    /// [`larder_team::PieceWriter`].
    ///
    /// # Cancel safety
    /// Dropping the future before the end of the body stores nothing.
    pub fn receive_piece<B>(
        &self,
        by: Caller,
        upload: String,
        number: u64,
        body: B,
    ) -> impl Future<Output = Result<UploadStatus>> + Send
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        self.receive(by, upload, number, body.map_err(Into::into).boxed_unsync())
    }

    /// Boxed, so that the compiler generates the code of the future in this crate.
    fn receive(
        &self,
        by: Caller,
        upload: String,
        number: u64,
        mut body: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<UploadStatus>> + Send + '_>> {
        Box::pin(async move {
            let lane = self.0.lane(&by, self.0.projects.home(), None);
            let _room = lane.room(INTAKE_BYTES).await?;
            let team = self.0.team.clone();
            let size_bytes = http_body::Body::size_hint(&body).lower();
            let piece =
                lane.change(move || team.uploads().begin_numbered(&by, &upload, number, size_bytes)).await?;
            let mut intake = Intake::new(&lane, HashedPiece::new(piece, &[]));
            while let Some(frame) = body.frame().await {
                let frame = frame.map_err(|error| Error::invalid(format!("request body: {error}")))?;
                if let Ok(bytes) = frame.into_data() {
                    intake.take(bytes).await?;
                }
            }
            let arrived = intake.end().await?;
            let keep = move || {
                let piece = arrived.written()?.verified(None);
                piece.ok_or_else(|| Error::internal("a piece without a hash has no wrong one"))?.store()
            };
            lane.change(keep).await
        })
    }
}
