// Offers files, and sends the pieces that the server requests. It sends nothing to a receiver who has not
// shown that they know the code.

import { createEffect, createMemo, createRoot, createSignal, on, onCleanup } from "solid-js";
import { base } from "../address";
import { changeHeaders } from "../api/call";
import { attempt, reportProblem } from "../parts/messages";
import type { Source } from "../uploads/add";
import { Blake3, hex } from "../uploads/blake3";
import { words } from "../words";
import { contentOf, offerFields, withBytes, type Content } from "./content";
import type { PieceRequest, Transfer } from "./messages";
import { callRoom, connection, isOver, ofRoom, onMessage, openRoom, room, state } from "./room";

const chunkBytes = 64 << 10;
const hashStepBytes = 1 << 20;
/** Browsers open six connections for HTTP/1.1, and the page needs some for other things. */
const requestsMax = 4;
const attemptsMax = 5;
const retryAfter = 500;

const texts = words({
  en: {
    changed: (name: string) => `“${name}” was changed or removed. Send it again.`,
    forged: (name: string) => `“${name}” was not sent: the receiver’s answer is not signed with the code.`,
  },
  de: {
    changed: (name) => `„${name}“ wurde geändert oder entfernt. Sende es noch einmal.`,
    forged: (name) => `„${name}“ wurde nicht gesendet: Die Antwort ist nicht mit dem Code signiert.`,
  },
});

interface Offer {
  /** What the server was sent. It gets it again if it has forgotten it. */
  body: object;
  /** Absent if the server has the content. */
  content?: Content;
  isHashed?: boolean;
}

/** What this page offers, by the ids of the offers. */
const [offers, setOffers] = createSignal<Record<string, Offer | undefined>>({});
/** True from the choice of files until they are offered. */
const [isPreparing, setPreparing] = createSignal(false);
export { isPreparing };

/** Returns the content of an offer of this page. After a reload, it is missing until it is chosen again. */
export function offered(offerId: string): Content | undefined {
  return offers()[offerId]?.content;
}

/** Offers files to one participant, or to all. If an earlier offer waits for them, that one goes on. */
export function offerFiles(source: Source, receiver?: string) {
  prepare(async () => {
    const content = await contentOf(source);
    if (!content) return;
    await needRoom();
    const { sign, self } = room()!;
    // The id ends with this, so nothing has to be stored to know the same files after a reload.
    const mark = sign(["content", ...content.facts]).slice(0, 16);
    const earlier = state.transfers.find(
      (one) =>
        one.sender_id === self && !isOver(one) && one.offer_id.endsWith(mark) && !offered(one.offer_id),
    );
    const id = earlier?.offer_id ?? randomDigits(8) + mark;
    const { files, file } = content;
    const about = {
      filename: earlier?.filename ?? content.name,
      file_size: content.size,
      chunk_size: chunkBytes,
    };
    const receiver_id = earlier ? earlier.receiver_id : receiver;
    const signature = sign(offerFields(id, about, false, files));
    const body = {
      ...about,
      transfer_id: id,
      mime_type: file?.type || undefined,
      receiver_id,
      files,
      signature,
    };
    if (!earlier) await callRoom("POST", ["offer"], body);
    keep(id, { body, content });
    state.transfers.forEach(follow);
    sendRequested();
  });
}

/** Offers a file or folder of a project to all. With `stays`, it is still there when this page has left. */
export function offerFromDrive(project: string, path: string, stays: boolean) {
  prepare(async () => {
    await needRoom();
    const id = randomDigits(16);
    const body = { transfer_id: id, project, path, stays, signature: room()!.sign(["drive", id]) };
    await callRoom("POST", ["offer"], body);
    keep(id, { body });
  });
}

/** Choices are offered in their order, so that two of them open one room. */
let prepared = Promise.resolve();

function prepare(work: () => Promise<void>) {
  setPreparing(true);
  const own = (prepared = prepared.then(work).catch(reportProblem));
  void own.then(() => own === prepared && setPreparing(false));
}

async function needRoom() {
  if (!room() || connection() === "ended") await openRoom();
}

function randomDigits(bytes: number): string {
  return hex(crypto.getRandomValues(new Uint8Array(bytes)));
}

function keep(id: string, offer: Offer | undefined) {
  setOffers({ ...offers(), [id]: offer });
}

/** Requests wait here for a connection, or until the sender has chosen the file again. */
let requested: PieceRequest[] = [];
let sending = 0;
/** False until a new socket has said what the server knows. */
let isCurrent = false;

onMessage((message) => {
  if (message.type === "FILE_SHARE_REQUEST") {
    requested.push(message);
    sendRequested();
  } else if (message.type === "ROOM_STATE") {
    if (!isCurrent) offerAgain();
    isCurrent = true;
    state.transfers.forEach(follow);
  } else if ("transfer" in message) {
    follow(message.transfer);
  }
});

/** A server that was started again knows no offers. */
function offerAgain() {
  for (const [id, offer] of Object.entries(offers())) {
    if (!offer || state.transfers.some((one) => one.offer_id === id)) continue;
    offer.isHashed = false;
    attempt(() => callRoom("POST", ["offer"], offer.body));
  }
}

function follow(transfer: Transfer) {
  const id = transfer.offer_id;
  const offer = offers()[id];
  if (!offer) return;
  if (state.transfers.every((one) => one.offer_id !== id || isOver(one)) && !awaitsHash(transfer))
    keep(id, undefined);
  else if (awaitsHash(transfer) && offer.content && !offer.isHashed) {
    offer.isHashed = true;
    void sendHash(id, offer.content);
  }
}

/** A hash is slower than the relay, so it is computed only for a receiver who can compare it. */
function awaitsHash(transfer: Transfer): boolean {
  return transfer.verifies && !transfer.file_hash && (!isOver(transfer) || transfer.status === "completed");
}

async function sendHash(id: string, content: Content) {
  const hash = new Blake3();
  try {
    for (let at = 0; at < content.size && offered(id); at += hashStepBytes)
      await withBytes(content.slice(at, at + hashStepBytes), (bytes) => hash.update(bytes));
  } catch {
    return giveUp(id, texts().changed(content.name));
  }
  const offer = offers()[id];
  if (!offer) return;
  const file_hash = hash.digits();
  const added = { transfer_id: id, file_hash, hash_signature: room()!.sign(["hash", id, file_hash]) };
  offer.body = { ...offer.body, ...added };
  await callRoom("POST", ["offer"], added).catch(() => (offer.isHashed = false));
}

function giveUp(id: string, why: string) {
  reportProblem(new Error(why));
  keep(id, undefined);
  for (const one of state.transfers) if (one.offer_id === id && !isOver(one)) cancelQuietly(one);
}

function cancelQuietly(transfer: Transfer) {
  callRoom("DELETE", [transfer.transfer_id]).catch(() => {});
}

/** Returns true if the receiver knows the code. Clients that do not sign at all are not served. */
export function isAcceptSigned(transfer: Transfer): boolean {
  return transfer.accept_signature === room()!.sign(["accept", transfer.offer_id, transfer.accept_sealed]);
}

function sendRequested() {
  requested = requested.filter((request) => {
    const transfer = state.transfers.find((one) => one.transfer_id === request.transfer_id);
    if (transfer && isOver(transfer)) return false;
    const content = transfer && offered(transfer.offer_id);
    if (!content || sending >= requestsMax) return true;
    if (!isAcceptSigned(transfer)) {
      reportProblem(new Error(texts().forged(content.name)));
      cancelQuietly(transfer);
      return false;
    }
    sending += 1;
    sendPiece(request, content)
      .catch(() => giveUp(transfer.offer_id, texts().changed(content.name)))
      .finally(() => ((sending -= 1), sendRequested()));
    return false;
  });
}

/** Throws if the file cannot be read. After other failures, the server requests the piece again. */
async function sendPiece({ transfer_id, first_chunk, chunks }: PieceRequest, content: Content) {
  const own = room()!;
  // The browser reads the body by itself: it does not pass through the memory of the page.
  const body = content.slice(first_chunk * chunkBytes, (first_chunk + chunks) * chunkBytes);
  const headers = { ...changeHeaders(), "Larder-Room": own.token, ...(await digestOf(body)) };
  const address = base + ofRoom(own, "file-transfer", transfer_id, "chunks", String(first_chunk));
  for (let tried = 1; tried <= attemptsMax && room() === own && isCurrent; tried++) {
    const status = await fetch(address, { method: "PUT", headers, body }).then(
      (answer) => answer.status,
      // A file that has changed only seems to be a lost connection.
      () => withBytes(body, () => 503),
    );
    if (status < 500 && status !== 429) return;
    await new Promise((resolve) => setTimeout(resolve, retryAfter * tried));
  }
}

/** Only pages with HTTPS have SHA-256. Source: RFC 9530. */
async function digestOf(piece: Blob): Promise<Record<string, string>> {
  if (!isSecureContext) return {};
  const digest = await withBytes(piece, (bytes) => crypto.subtle.digest("SHA-256", bytes));
  return { "Content-Digest": `sha-256=:${btoa(String.fromCharCode(...new Uint8Array(digest)))}:` };
}

/** Returns true while a receiver needs this page, or no receiver has got an offer yet. */
export function isNeeded(): boolean {
  const own = state.transfers.filter((one) => offered(one.offer_id));
  const isServed = ({ offer_id }: Transfer) => own.some((one) => one.offer_id === offer_id && one.accepted);
  return own.some((one) => awaitsHash(one) || (!isOver(one) && (one.accepted || !isServed(one))));
}

addEventListener("beforeunload", (event) => isNeeded() && event.preventDefault());

createRoot(() => {
  createEffect(on(room, () => setOffers({}), { defer: true }));
  createEffect(() => {
    if (connection() === "open") return;
    // The server requests what is missing again.
    requested = [];
    isCurrent = false;
  });
  const needed = createMemo(isNeeded);
  createEffect(() => needed() && stayAwake());
});

/** Keeps the screen on until the effect ends: a phone stops the page with it. Only pages with HTTPS can. */
function stayAwake() {
  let lock: Promise<WakeLockSentinel | void> | undefined;
  // The browser takes the lock away from a hidden page.
  const request = () => document.hidden || (lock = navigator.wakeLock?.request("screen").catch(() => {}));
  request();
  document.addEventListener("visibilitychange", request);
  onCleanup(() => {
    document.removeEventListener("visibilitychange", request);
    void lock?.then((held) => held?.release());
  });
}
