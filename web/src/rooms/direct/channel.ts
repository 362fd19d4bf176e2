// A data channel from the browser that has a file to the one that receives it. The receiver asks for ranges,
// as text, and the sender answers with their bytes, in order. Neither holds more than `windowBytes`.
//
// DTLS protects the bytes, with the keys that the two descriptions (SDP) name. So a description must never be
// used unless its signature is right. Source: RFC 8827 § 6.5.

import { withBytes, type Content } from "../content";

/** The time for a channel to open, and for its next bytes, in milliseconds. */
const patience = 5000;
/** Each message leaves some memory for the collector, so they are as large as Chromium takes them. */
const messageBytes = 256 << 10;
const rangeBytes = 1 << 20;
/** What is asked for and not yet stored. */
const windowBytes = 4 * rangeBytes;

/** Sends a description to the other browser, and returns its answer. */
export type Exchange = (offer: string) => Promise<string>;

/** Yields the bytes of a file from `position` to `size`. Ends early if no channel opens, or if it breaks. */
export async function* readChannel(position: number, size: number, exchange: Exchange, signal: AbortSignal) {
  const { connection, channel } = newChannel();
  const arrived: ArrayBuffer[] = [];
  let asked = position;
  let received = position;
  let isBroken = false;
  let wake = () => {};
  const end = () => {
    isBroken = true;
    wake();
  };
  const ask = () => {
    while (channel.readyState === "open" && asked < size && asked + rangeBytes <= position + windowBytes) {
      const to = Math.min(size, asked + rangeBytes);
      channel.send(JSON.stringify([asked, to]));
      asked = to;
    }
  };
  channel.onopen = ask;
  channel.onclose = end;
  signal.addEventListener("abort", end);
  channel.onmessage = ({ data }) => {
    received += data.byteLength;
    // Text has no such length.
    if (isBroken || !(data.byteLength > 0 && received <= asked)) return end();
    arrived.push(data);
    wake();
  };
  describe(connection)
    .then(exchange)
    .then((sdp) => connection.setRemoteDescription({ type: "answer", sdp }))
    .catch(end);
  try {
    while (position < size && !signal.aborted) {
      if (arrived.length === 0 && !isBroken) {
        const timer = setTimeout(end, patience);
        await new Promise<void>((resolve) => (wake = resolve));
        clearTimeout(timer);
      }
      const bytes = arrived.shift();
      if (!bytes) return;
      position += bytes.byteLength;
      yield new Uint8Array(bytes);
      ask();
    }
  } finally {
    connection.close();
  }
}

/** Answers the description of a receiver, and then its requests, until `close` is called. */
export function serveChannel(content: Content, offer: string, onOpen: () => void) {
  const { connection, channel } = newChannel();
  const close = () => connection.close();
  let owed = 0;
  let work = Promise.resolve();
  const send = (bytes: Uint8Array<ArrayBuffer>) => {
    const step = Math.min(messageBytes, connection.sctp?.maxMessageSize ?? 64 << 10);
    for (let at = 0; at < bytes.length; at += step) channel.send(bytes.subarray(at, at + step));
    owed -= rangeBytes;
  };
  channel.onopen = onOpen;
  channel.onclose = close;
  channel.onmessage = ({ data }) => {
    const [from, to] = /^\[(\d+),(\d+)]$/.exec(data)?.slice(1).map(Number) ?? [];
    if (from === undefined || to === undefined || from >= to) return close();
    if (to > Math.min(content.size, from + rangeBytes)) return close();
    owed += rangeBytes;
    // Browsers count what they have sent a little late.
    if (owed + channel.bufferedAmount > 2 * windowBytes) return close();
    work = work
      .then(() => withBytes(content.slice(from, to), send))
      // If the file cannot be read, the relay comes to the same end, and says why.
      .catch(close);
  };
  const answer = connection
    .setRemoteDescription({ type: "offer", sdp: offer })
    .then(() => describe(connection));
  return { answer, close };
}

/** Without STUN and TURN, a browser names its addresses in its own network only, and asks no other server. */
function newChannel() {
  const connection = new RTCPeerConnection();
  const channel = connection.createDataChannel("file", { negotiated: true, id: 0 });
  channel.binaryType = "arraybuffer";
  return { connection, channel };
}

/** Returns the description of this end with all its addresses, so that one signature covers everything. */
async function describe(connection: RTCPeerConnection): Promise<string> {
  const gathered = new Promise(
    (resolve) => (connection.onicecandidate = (one) => one.candidate ?? resolve(0)),
  );
  await connection.setLocalDescription();
  await gathered;
  return connection.localDescription!.sdp;
}
