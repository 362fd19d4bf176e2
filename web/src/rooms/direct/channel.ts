// A WebRTC data channel from the sending browser to the receiving one. The receiver requests ranges as text
// messages, and the sender responds with their bytes, in order. At most `WINDOW_BYTES` are outstanding.
//
// DTLS encrypts the bytes with the keys that the two session descriptions (SDP) identify, so a description must
// never be used unless its signature is valid. Source: RFC 8827 § 6.5.

import { withBytes, type Content } from "../content";

/** How long to wait for the channel to open, and for each further message. */
const TIMEOUT_MS = 5000;
/**
 * Each message allocates memory that must be garbage-collected, so messages are as large as Chromium allows.
 */
const MESSAGE_BYTES = 256 << 10;
const RANGE_BYTES = 1 << 20;
/** The limit for bytes that have been requested but not yet stored. */
const WINDOW_BYTES = 4 * RANGE_BYTES;

/** Sends an SDP offer to the other browser, and returns its SDP answer. */
export type Exchange = (offer: string) => Promise<string>;

/** Yields the bytes of a file from `position` to `size`. Ends early if no channel opens, or if it breaks. */
export async function* readChannel(position: number, size: number, exchange: Exchange, signal: AbortSignal) {
  const { connection, channel } = createChannel();
  const buffered: ArrayBuffer[] = [];
  let requested = position;
  let received = position;
  let isBroken = false;
  let wake = () => {};
  const fail = () => {
    isBroken = true;
    wake();
  };
  const requestRanges = () => {
    while (
      channel.readyState === "open" &&
      requested < size &&
      requested + RANGE_BYTES <= position + WINDOW_BYTES
    ) {
      const to = Math.min(size, requested + RANGE_BYTES);
      channel.send(JSON.stringify([requested, to]));
      requested = to;
    }
  };
  channel.onopen = requestRanges;
  channel.onclose = fail;
  signal.addEventListener("abort", fail);
  channel.onmessage = ({ data }) => {
    received += data.byteLength;
    // A text message has no `byteLength`, so it fails this check, too.
    if (isBroken || !(data.byteLength > 0 && received <= requested)) return fail();
    buffered.push(data);
    wake();
  };
  createDescription(connection)
    .then(exchange)
    .then((sdp) => connection.setRemoteDescription({ type: "answer", sdp }))
    .catch(fail);
  try {
    while (position < size && !signal.aborted) {
      if (buffered.length === 0 && !isBroken) {
        const timer = setTimeout(fail, TIMEOUT_MS);
        await new Promise<void>((resolve) => (wake = resolve));
        clearTimeout(timer);
      }
      const bytes = buffered.shift();
      if (!bytes) return;
      position += bytes.byteLength;
      yield new Uint8Array(bytes);
      requestRanges();
    }
  } finally {
    connection.close();
  }
}

/** Answers a receiver's SDP offer, and then serves its requests until `close` is called. */
export function serveChannel(content: Content, offer: string, onOpen: () => void) {
  const { connection, channel } = createChannel();
  const close = () => connection.close();
  let pendingBytes = 0;
  let lastSend = Promise.resolve();
  const send = (bytes: Uint8Array<ArrayBuffer>) => {
    const step = Math.min(MESSAGE_BYTES, connection.sctp?.maxMessageSize ?? 64 << 10);
    for (let offset = 0; offset < bytes.length; offset += step)
      channel.send(bytes.subarray(offset, offset + step));
    pendingBytes -= RANGE_BYTES;
  };
  channel.onopen = onOpen;
  channel.onclose = close;
  channel.onmessage = ({ data }) => {
    const [from, to] = /^\[(\d+),(\d+)]$/.exec(data)?.slice(1).map(Number) ?? [];
    if (from === undefined || to === undefined || from >= to) return close();
    if (to > Math.min(content.size, from + RANGE_BYTES)) return close();
    pendingBytes += RANGE_BYTES;
    // Allow twice the window, because browsers update `bufferedAmount` with a delay.
    if (pendingBytes + channel.bufferedAmount > 2 * WINDOW_BYTES) return close();
    lastSend = lastSend
      .then(() => withBytes(content.slice(from, to), send))
      // If the file is unreadable, the fallback to the relay fails in the same way and reports the error.
      .catch(close);
  };
  const answer = connection
    .setRemoteDescription({ type: "offer", sdp: offer })
    .then(() => createDescription(connection));
  return { answer, close };
}

/** Without STUN and TURN, the browser offers only its local IP addresses, and contacts no other server. */
function createChannel() {
  const connection = new RTCPeerConnection();
  const channel = connection.createDataChannel("file", { negotiated: true, id: 0 });
  channel.binaryType = "arraybuffer";
  return { connection, channel };
}

/** Returns the local description with all ICE candidates, so that one signature covers everything. */
async function createDescription(connection: RTCPeerConnection): Promise<string> {
  const gathered = new Promise(
    (resolve) => (connection.onicecandidate = (event) => event.candidate ?? resolve(0)),
  );
  await connection.setLocalDescription();
  await gathered;
  return connection.localDescription!.sdp;
}
