//! The messages that carry the WebSockets of all projects of a device over one connection. Source:
//! `PROTOCOL.md` § Channels.

use crate::MAX_HOST_MESSAGE_BYTES;
use bytes::Bytes;

/// The maximum number of open channels on one connection. A user has up to 1,000 projects, and
/// each synced or published folder needs channels too.
pub const MAX_CHANNELS: usize = 2048;
/// The maximum size of an encoded [`ChannelMessage`], in bytes.
pub const MAX_CHANNEL_MESSAGE_BYTES: usize = HEADER_BYTES + MAX_HOST_MESSAGE_BYTES;
/// The size of a channel number and a type.
const HEADER_BYTES: usize = 5;

/// A message about one channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelMessage {
    /// The number that the device has chosen for the channel.
    pub channel: u32,
    /// What happens on the channel.
    pub event: ChannelEvent,
}

/// What happens on a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelEvent {
    /// The device asks for the WebSocket at this path and query, relative to `/api/v1/`.
    Open(String),
    /// The server accepts the request.
    Opened,
    /// A text message.
    Text(String),
    /// A binary message.
    Binary(Bytes),
    /// The sender closes or rejects the channel, with a status code from RFC 6455 § 7.4.
    Close(u16),
}

impl ChannelMessage {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        let code_bytes;
        let (kind, payload): (u8, &[u8]) = match &self.event {
            ChannelEvent::Open(path) => (0, path.as_bytes()),
            ChannelEvent::Opened => (1, &[]),
            ChannelEvent::Text(text) => (2, text.as_bytes()),
            ChannelEvent::Binary(bytes) => (3, bytes),
            ChannelEvent::Close(code) => {
                code_bytes = code.to_le_bytes();
                (4, &code_bytes)
            }
        };
        [&self.channel.to_le_bytes()[..], &[kind], payload].concat()
    }

    /// Decodes a message. Returns `None` if it is malformed.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let ([channel @ .., kind], payload) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let text = || String::from_utf8(payload.to_vec()).ok();
        let event = match kind {
            0 => ChannelEvent::Open(text()?),
            1 => ChannelEvent::Opened,
            2 => ChannelEvent::Text(text()?),
            3 => ChannelEvent::Binary(bytes.slice(HEADER_BYTES..)),
            4 => ChannelEvent::Close(u16::from_le_bytes(payload.try_into().ok()?)),
            _ => return None,
        };
        Some(Self {
            channel: u32::from_le_bytes(*channel),
            event,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_encoding() {
        for event in [
            ChannelEvent::Open("projects/home/peers".into()),
            ChannelEvent::Opened,
            ChannelEvent::Text("{}".into()),
            ChannelEvent::Binary(Bytes::from_static(&[0, 255])),
            ChannelEvent::Close(1008),
        ] {
            let message = ChannelMessage { channel: 7, event };
            let decoded = ChannelMessage::decode(&message.encode().into());
            assert_eq!(decoded, Some(message));
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for bytes in [
            &b"\0\0\0\0"[..],
            b"\0\0\0\0\x02\xff",
            b"\0\0\0\0\x04x",
            b"\0\0\0\0\x09",
        ] {
            assert_eq!(ChannelMessage::decode(&Bytes::from_static(bytes)), None);
        }
    }
}
