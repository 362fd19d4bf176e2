// Offers files, and sends the pieces that the server requests. It sends nothing to a receiver who has not
// shown that they know the code.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { createEffect, createMemo, createRoot, createSignal, on, onCleanup } from "solid-js";
import { base } from "../address";
import { changeHeaders } from "../api/call";
import { attempt, reportProblem } from "../parts/messages";
import type { Source } from "../uploads/add";
import { words } from "../words";
import { contentOf, offerFields, withBytes, type Content } from "./content";
import { mayGoDirect } from "./direct/ways";
import type { PieceRequest, Transfer } from "./messages";
import { hasParcel } from "./parcel";
import {
  callRoom,
  connection,
  isOver,
  ofRoom,
  onMessage,
  openRoom,
  participant,
  postPatiently,
  room,
  state,
} from "./room";

const chunkBytes = 64 << 10;
const hashStepBytes = 1 << 20;
/** Browsers open six connections for HTTP/1.1, and the page needs some for other things. */
const requestsMax = 4;
const attemptsMax = 5;
const retryAfter = 500;
/** Source: `ROOM_NO_ACTIVITY` of the server. */
const noActivity = "no activity";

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
  /** What the server was sent. It gets it again after a lost connection. */
  body: { receiver_id?: string | null; [field: string]: unknown };
  content: Content;
  isHashed?: boolean;
  /** True if all its transfers had ended, and none needed its hash, when the server last reported on them. */
  isOver?: boolean;
  /** True from a lost connection until it is offered again. */
  isStale?: boolean;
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
    // The id ends with this, so nothing has to be stored to know the same files after a reload.
    const mark = room()!
      .sign(["content", ...content.facts])
      .slice(0, 16);
    const earlier = state.transfers.findLast(
      ({ sender_id, transfer_id: id, offer_id }) =>
        sender_id === room()!.self && id === offer_id && id.endsWith(mark) && !offered(id),
    );
    const isSame = earlier && (!receiver || receiver === earlier.receiver_id);
    // The same offer begins again what a timeout has ended, but not what a person has.
    if (!isSame || isOver(await post(content, earlier)))
      await post(content, {
        offer_id: randomDigits(8) + mark,
        filename: content.name,
        receiver_id: receiver,
      });
    state.transfers.forEach(follow);
    sendRequested();
  });
}

async function post(
  content: Content,
  as: { offer_id: string; filename: string; receiver_id?: string | null },
) {
  const { offer_id: id, filename, receiver_id } = as;
  const { files, size: file_size } = content;
  const about = { transfer_id: id, filename, file_size, chunk_size: chunkBytes, receiver_id, files };
  const signature = room()!.sign(offerFields(id, about, false, files));
  const body = { ...about, mime_type: content.file?.type || undefined, signature };
  const offer = await callRoom<Transfer>("POST", ["offer"], body);
  keep(id, { body, content });
  return offer;
}

/** Opens a room without an offer, in which others can send. */
export function openEmptyRoom() {
  prepare(needRoom);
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
  return bytesToHex(crypto.getRandomValues(new Uint8Array(bytes)));
}

function keep(id: string, offer: Offer | undefined) {
  setOffers({ ...offers(), [id]: offer });
}

/** Requests wait here for a connection, or until the sender has chosen the file again. */
let requested: PieceRequest[] = [];
const sending = new Set<PieceRequest>();
/** False until a new socket has said what the server knows. */
let isCurrent = false;

onMessage((message) => {
  if (message.type === "FILE_SHARE_REQUEST") {
    if (!requested.some((one) => isSamePiece(one, message))) requested.push(message);
    sendRequested();
  } else if (message.type === "ROOM_STATE") {
    offerAgain();
    isCurrent = true;
    state.transfers.forEach(follow);
  } else if ("transfer" in message) {
    follow(message.transfer);
  }
});

function isSamePiece(one: PieceRequest, other: PieceRequest): boolean {
  return one.transfer_id === other.transfer_id && one.first_chunk === other.first_chunk;
}

/** The server may have been started again, or have given up waiting for this page. */
function offerAgain() {
  for (const offer of Object.values(offers())) {
    if (!offer || offer.isOver) continue;
    offer.isStale ||= !isCurrent;
    // After a restart, the creator is back first, and the server refuses an offer to one who is not.
    const receiver = offer.body.receiver_id;
    if (!offer.isStale || (receiver && !participant(receiver))) continue;
    offer.isStale = false;
    attempt(() => postPatiently(["offer"], offer.body));
  }
}

function follow(transfer: Transfer) {
  const id = transfer.offer_id;
  const offer = offers()[id];
  if (!offer) return;
  offer.isOver = state.transfers.every((one) => one.offer_id !== id || (isOver(one) && !awaitsHash(one)));
  // What has stalled goes on. A download that has never begun stays cancelled, and can be accepted again.
  const hasBegun = transfer.bytes_transferred > 0 || transfer.verifies;
  if (transfer.lapsed && transfer.error === noActivity && hasBegun)
    attempt(() => postPatiently(["offer"], offer.body));
  if (awaitsHash(transfer) && !offer.isHashed) {
    offer.isHashed = true;
    void sendHash(id, offer, offer.content);
  }
}

/** A hash is slower than the relay, so it is computed only for a receiver who can compare it. */
function awaitsHash(transfer: Transfer): boolean {
  const compares = transfer.verifies || mayGoDirect(transfer);
  return compares && !transfer.file_hash && (!isOver(transfer) || transfer.status === "completed");
}

async function sendHash(id: string, offer: Offer, content: Content) {
  const hash = blake3.create();
  for (let at = 0; at < content.size; at += hashStepBytes) {
    if (!state.transfers.some((one) => one.offer_id === id && awaitsHash(one)))
      return (offer.isHashed = false);
    try {
      await withBytes(content.slice(at, at + hashStepBytes), (bytes) => hash.update(bytes));
    } catch {
      return giveUp(id, content);
    }
  }
  const file_hash = bytesToHex(hash.digest());
  const added = { transfer_id: id, file_hash, hash_signature: room()?.sign(["hash", id, file_hash]) };
  // A server that was started again gets it with the offer.
  offer.body = { ...offer.body, ...added };
  if (offered(id)) await postPatiently(["offer"], added).catch(() => {});
}

function giveUp(id: string, content: Content) {
  if (!offered(id)) return;
  reportProblem(new Error(texts().changed(content.name)));
  keep(id, undefined);
  fail(id, "the file was changed or removed while it was sent");
}

function fail(transferId: string, error: string) {
  postPatiently([transferId, "progress"], { error }).catch(() => {});
}

/** Returns true if the receiver knows the code. Clients that do not sign at all are not served. */
export function isAcceptSigned(transfer: Transfer): boolean {
  return transfer.accept_signature === room()!.sign(["accept", transfer.offer_id, transfer.accept_sealed]);
}

function sendRequested() {
  requested = requested.filter((request) => {
    const transfer = state.transfers.find((one) => one.transfer_id === request.transfer_id);
    // The last bytes of a completed one may have got lost.
    if (transfer && isOver(transfer) && transfer.status !== "completed") return false;
    const content = transfer && offered(transfer.offer_id);
    // On a slow line, the server asks again for what is still on its way.
    const isBusy = sending.size >= requestsMax || [...sending].some((one) => isSamePiece(one, request));
    if (!content || isBusy) return true;
    if (!isAcceptSigned(transfer)) {
      reportProblem(new Error(texts().forged(content.name)));
      fail(transfer.transfer_id, "the answer to the offer is not signed with the code");
      return false;
    }
    sending.add(request);
    sendPiece(request, content)
      .then(
        (hasArrived) => (requested = requested.filter((one) => !hasArrived || !isSamePiece(one, request))),
      )
      .catch(() => giveUp(transfer.offer_id, content))
      .finally(() => (sending.delete(request), sendRequested()));
    return false;
  });
}

/** Returns true if it has arrived; otherwise the server requests it again. Throws if it cannot be read. */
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
    if (status < 500 && status !== 429) return status === 204;
    await new Promise((resolve) => setTimeout(resolve, retryAfter * tried));
  }
  return false;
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
  const waits = (one: Transfer) => awaitsHash(one) || (!isOver(one) && (one.accepted || !isServed(one)));
  // A parcel is for those who are away.
  return own.some((one) => waits(one) && (one.status === "active" || !hasParcel(one.offer_id)));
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
export function stayAwake() {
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
