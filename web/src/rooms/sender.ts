// Offers files, and uploads the parts that the server's relay requests. Nothing is sent to a receiver who has
// not proven that they know the code.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { createEffect, createSignal, on } from "solid-js";
import type { Schemas } from "../api/types";
import { featureTexts } from "../i18n/features";
import type { Source } from "../uploads/walk";
import type { RoomClient } from "./client";
import { offerFields, readContent, withBytes, type Content } from "./content";
import { canGoDirect, isFinished, type PartRequest, type Transfer } from "./messages";

const CHUNK_BYTES = 64 << 10;
const HASH_STEP_BYTES = 1 << 20;
/** Browsers open six HTTP/1.1 connections per server, and the page needs some for other requests. */
const MAX_PARALLEL_PARTS = 4;
const MAX_PART_ATTEMPTS = 5;
const RETRY_STEP_MS = 500;

const texts = () => featureTexts().rooms.sending;

interface Offer {
  /** The request body, which is posted again after a lost connection. */
  body: Schemas["RoomOffer"];
  content: Content;
  /** True once hashing has started. */
  isHashed?: boolean;
  /** True if, at the server's last report, all transfers had finished and none needed the hash. */
  isFinished?: boolean;
  /** True from a lost connection until the offer is posted again. */
  isStale?: boolean;
}

export interface SenderDeps {
  client: RoomClient;
  /** Returns true if the offer's file has been left on the server for an absent receiver. */
  hasParcel: (offerId: string) => boolean;
  onError: (error: unknown) => void;
}

export type Sender = ReturnType<typeof createSender>;

/** Must be called inside a reactive root. */
export function createSender({ client, hasParcel, onError }: SenderDeps) {
  const { api, room, state } = client;
  /** This tab's offers, by offer ID. */
  const [offers, setOffers] = createSignal<Record<string, Offer | undefined>>({});
  /** True from the selection of files until they are offered. */
  const [isPreparing, setPreparing] = createSignal(false);
  let lastPreparation = Promise.resolve();
  /** Requests wait here for a free connection, or until the user has selected the file again. */
  let pendingParts: PartRequest[] = [];
  const partsInFlight = new Set<PartRequest>();
  /** False until the current socket has delivered the room state. */
  let isSynced = false;

  createEffect(on(room, () => setOffers({}), { defer: true }));
  createEffect(() => {
    if (client.connection() === "open") return;
    // After the reconnect, the server requests the missing parts again.
    pendingParts = [];
    isSynced = false;
  });
  client.onMessage((message) => {
    if (message.type === "FILE_SHARE_REQUEST") {
      if (!pendingParts.some((part) => isSamePart(part, message))) pendingParts.push(message);
      sendPendingParts();
    } else if (message.type === "ROOM_STATE") {
      repostStaleOffers();
      isSynced = true;
      state.transfers.forEach(handleTransfer);
    } else if ("transfer" in message) {
      handleTransfer(message.transfer);
    }
  });

  /**
   * Returns the content of one of this tab's offers. After a reload, the content is missing until the user
   * selects the files again.
   */
  function offeredContent(offerId: string): Content | undefined {
    return offers()[offerId]?.content;
  }

  /** Offers files to one participant or to all. If an earlier offer is waiting for these files, resumes it. */
  function offerFiles(source: Source, receiver?: string) {
    prepare(async () => {
      const content = await readContent(source);
      if (!content) return;
      await ensureRoom();
      const { self, sign } = room()!;
      // Offer IDs end with this fingerprint, so the same files are recognized after a reload without storage.
      const fingerprint = sign(["content", ...content.identity]).slice(0, 16);
      const earlier = state.transfers.findLast(
        ({ sender_id, transfer_id: id, offer_id }) =>
          sender_id === self && id === offer_id && id.endsWith(fingerprint) && !offeredContent(id),
      );
      const canResume = earlier && (!receiver || receiver === earlier.receiver_id);
      // Posting an offer again revives it after a timeout, but not after someone has canceled it.
      if (!canResume || isFinished(await post(content, earlier))) {
        await post(content, {
          offer_id: randomHex(8) + fingerprint,
          filename: content.name,
          receiver_id: receiver,
        });
      }
      state.transfers.forEach(handleTransfer);
      sendPendingParts();
    });
  }

  async function post(
    content: Content,
    offer: { offer_id: string; filename: string; receiver_id?: string | null },
  ) {
    const { offer_id: id, filename, receiver_id } = offer;
    const { files, size: file_size } = content;
    const description = { transfer_id: id, filename, file_size, chunk_size: CHUNK_BYTES, receiver_id, files };
    const signature = room()!.sign(offerFields(id, description, false, files));
    const body = { ...description, mime_type: content.file?.type || undefined, signature };
    const transfer = await api.offer(room()!, body);
    setOffer(id, { body, content });
    return transfer;
  }

  /** Runs tasks one at a time, so that two quick selections create only one room. */
  function prepare(task: () => Promise<void>) {
    setPreparing(true);
    const preparation = lastPreparation.then(task).catch(onError);
    lastPreparation = preparation;
    void preparation.then(() => preparation === lastPreparation && setPreparing(false));
  }

  async function ensureRoom() {
    if (!room() || client.connection() === "closed") await client.create();
  }

  function setOffer(id: string, offer: Offer | undefined) {
    setOffers((all) => ({ ...all, [id]: offer }));
  }

  /** After a lost connection, the server may have restarted, or may have timed out waiting for this tab. */
  function repostStaleOffers() {
    for (const offer of Object.values(offers())) {
      if (!offer || offer.isFinished) continue;
      offer.isStale ||= !isSynced;
      // After a restart, the creator rejoins first, and the server rejects offers to absent participants.
      const receiver = offer.body.receiver_id;
      if (!offer.isStale || (receiver && !client.participant(receiver))) continue;
      offer.isStale = false;
      client.postOffer(offer.body).catch(onError);
    }
  }

  function handleTransfer(transfer: Transfer) {
    const id = transfer.offer_id;
    const offer = offers()[id];
    if (!offer) return;
    offer.isFinished = state.transfers.every(
      (other) => other.offer_id !== id || (isFinished(other) && !needsHash(other)),
    );
    // Revive a stalled transfer. A download that never started stays canceled, and can be accepted again.
    const hasStarted = transfer.bytes_transferred > 0 || transfer.verifies;
    if (transfer.timed_out && transfer.error_code === "no-activity" && hasStarted) {
      client.postOffer(offer.body).catch(onError);
    }
    if (needsHash(transfer) && !offer.isHashed) {
      offer.isHashed = true;
      void sendHash(id, offer);
    }
  }

  async function sendHash(id: string, offer: Offer) {
    const { content } = offer;
    const hash = blake3.create();
    for (let offset = 0; offset < content.size; offset += HASH_STEP_BYTES) {
      if (!state.transfers.some((transfer) => transfer.offer_id === id && needsHash(transfer))) {
        offer.isHashed = false;
        return;
      }
      try {
        await withBytes(content.slice(offset, offset + HASH_STEP_BYTES), (bytes) => hash.update(bytes));
      } catch {
        return abandonOffer(id, content);
      }
    }
    // Send only the signature. With the hash itself, the server could guess the content of a short file.
    const update = { transfer_id: id, hash_signature: room()?.sign(["hash", id, bytesToHex(hash.digest())]) };
    // A restarted server receives the hash together with the offer.
    offer.body = { ...offer.body, ...update };
    if (offeredContent(id)) await client.postOffer(update).catch(() => {});
  }

  function abandonOffer(id: string, content: Content) {
    if (!offeredContent(id)) return;
    onError(new Error(texts().changed(content.name)));
    setOffer(id, undefined);
    failTransfer(id, "the file was changed or removed while it was sent");
  }

  function failTransfer(transferId: string, error: string) {
    client.postReport(transferId, { error }).catch(() => {});
  }

  /** Returns true if the receiver knows the code. A receiver that sends no signature gets no data. */
  function isAcceptSigned(transfer: Transfer): boolean {
    return transfer.accept_signature === room()!.sign(["accept", transfer.offer_id, transfer.accept_sealed]);
  }

  function sendPendingParts() {
    const stillPending: PartRequest[] = [];
    for (const part of pendingParts) {
      const transfer = state.transfers.find((other) => other.transfer_id === part.transfer_id);
      // A completed transfer is still served, because its last bytes may have been lost.
      if (transfer && isFinished(transfer) && transfer.status !== "completed") continue;
      const content = transfer && offeredContent(transfer.offer_id);
      // On a slow connection, the server requests parts again that are still in flight.
      const isBusy =
        partsInFlight.size >= MAX_PARALLEL_PARTS ||
        [...partsInFlight].some((other) => isSamePart(other, part));
      if (!content || isBusy) {
        stillPending.push(part);
      } else if (isAcceptSigned(transfer)) {
        void sendPart(part, transfer.offer_id, content);
      } else {
        onError(new Error(texts().forged(content.name)));
        failTransfer(transfer.transfer_id, "the answer to the offer is not signed with the code");
      }
    }
    pendingParts = stillPending;
  }

  async function sendPart(part: PartRequest, offerId: string, content: Content) {
    partsInFlight.add(part);
    try {
      const hasArrived = await uploadPart(part, content);
      if (hasArrived) pendingParts = pendingParts.filter((other) => !isSamePart(other, part));
    } catch {
      abandonOffer(offerId, content);
    }
    partsInFlight.delete(part);
    sendPendingParts();
  }

  /** Returns true if the part has arrived. Otherwise the server requests it again. Throws if it is unreadable. */
  async function uploadPart(part: PartRequest, content: Content): Promise<boolean> {
    const target = room()!;
    const bytes = content.slice(
      part.first_chunk * CHUNK_BYTES,
      (part.first_chunk + part.chunks) * CHUNK_BYTES,
    );
    for (let attempt = 1; attempt <= MAX_PART_ATTEMPTS && room() === target && isSynced; attempt++) {
      const status = await api.uploadPart(target, part, bytes);
      if (status < 500 && status !== 429) return status === 204;
      await new Promise((resolve) => setTimeout(resolve, RETRY_STEP_MS * attempt));
    }
    return false;
  }

  /** Returns true while this tab must stay open: a receiver depends on it, or nobody has accepted an offer yet. */
  function isNeeded(): boolean {
    const ownTransfers = state.transfers.filter((transfer) => offeredContent(transfer.offer_id));
    const isAccepted = (offerId: string) =>
      ownTransfers.some((other) => other.offer_id === offerId && other.accepted);
    const isWaiting = (transfer: Transfer) =>
      needsHash(transfer) || (!isFinished(transfer) && (transfer.accepted || !isAccepted(transfer.offer_id)));
    // Absent receivers can download the parcel instead.
    return ownTransfers.some(
      (transfer) => isWaiting(transfer) && (transfer.status === "active" || !hasParcel(transfer.offer_id)),
    );
  }

  return {
    offerFiles,
    offeredContent,
    isPreparing,
    isAcceptSigned,
    isNeeded,
    /** Creates a room without an offer, so that others can send files. */
    createEmptyRoom: () => prepare(ensureRoom),
  };
}

/** Hashing is slower than the relay, so the hash is computed only for a receiver who can verify it. */
function needsHash(transfer: Transfer): boolean {
  const canVerify = transfer.verifies || canGoDirect(transfer);
  return canVerify && !transfer.hash_signature && (!isFinished(transfer) || transfer.status === "completed");
}

function isSamePart(a: PartRequest, b: PartRequest): boolean {
  return a.transfer_id === b.transfer_id && a.first_chunk === b.first_chunk;
}

function randomHex(bytes: number): string {
  return bytesToHex(crypto.getRandomValues(new Uint8Array(bytes)));
}
