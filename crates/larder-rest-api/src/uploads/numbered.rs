//! Receives the numbered pieces that clients of Nextcloud send. The program above this crate answers their
//! requests, and joins the pieces at the end. A piece counts only once all of it has arrived.

use super::sums::HashedPiece;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use larder_api::{Api, Incoming};
use larder_core::{Error, Result};
use larder_gate::{INTAKE_BYTES, Intake};
use larder_team::{Caller, UploadStatus};

/// Stores a piece of an upload that [`larder_team::Uploads::start_numbered`] has
/// started. Must run on a tokio runtime.
///
/// # Errors
/// `Invalid` if the body ends early; errors of [`larder_team::Uploads::begin_numbered`] and
/// [`larder_team::PieceWriter`].
///
/// # Cancel safety
/// Dropping the future before the end of the body stores nothing.
pub fn receive_piece(api: &Api, by: Caller, piece: ArrivingPiece) -> BoxFuture<'_, Result<UploadStatus>> {
    let ArrivingPiece { upload, number, mut body } = piece;
    // Boxed, so that the compiler generates the code of the future in this crate.
    Box::pin(async move {
        let lane = api.lane(&by);
        let _room = lane.room(INTAKE_BYTES).await?;
        let team = api.team().clone();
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

/// A piece of an upload, while it arrives.
pub struct ArrivingPiece {
    /// The id of the upload.
    pub upload: String,
    /// The number of the piece.
    pub number: u64,
    /// Its content.
    pub body: Incoming,
}
