// The receiver's end of the direct path. One part takes the bytes of two sources: a data channel, and from
// the same position the relay, if that does not open or breaks. What differs from the signed hash is never
// saved.
//
// See `docs/decisions/0560-the-direct-path-has-one-sink.md`.

import { createEffect, createMemo, createRoot, createSignal } from "solid-js";
import { base } from "../../address";
import { report, reportProblem } from "../../parts/messages";
import { words } from "../../words";
import type { Transfer } from "../messages";
import { download } from "../receiving";
import { connection, isOver, onMessage, participant, postPatiently, room, sendMessage, state } from "../room";
import { stayAwake } from "../sending";
import { readChannel } from "./channel";
import { begin, isBegun, partOf, remove, save, startWorker } from "./parts";
import { mayGoDirect, noteWay, onDescription, sendDescription } from "./ways";

/** Each message to the worker leaves 3 KB for the collector, which comes only after 100 MB. */
const batchBytes = 1 << 20;
const retryAfter = 1000;
/** The time for the next bytes of the relay, in milliseconds. */
const relayPatience = 30_000;
/** How often a file is fetched whose hash is wrong. */
const fetchesMax = 2;

const texts = words({
  en: {
    full: (name: string) => `The browser’s own storage is full. “${name}” comes as an ordinary download.`,
    damaged: (name: string) => `“${name}” differs from what was sent, and was not saved. Ask for it again.`,
    unchecked: (name: string) => `“${name}” was saved without a check: its sender has left too early.`,
  },
  de: {
    full: (name) => `Der eigene Speicher des Browsers ist voll. „${name}“ kommt als gewöhnlicher Download.`,
    damaged: (name) =>
      `„${name}“ weicht vom Gesendeten ab und wurde nicht gespeichert. Bitte noch einmal darum.`,
    unchecked: (name) => `„${name}“ wurde ungeprüft gespeichert: Die andere Seite ist zu früh gegangen.`,
  },
});

/** What this page receives, by the ids of the offers, which outlast a restart of the server. */
const [arrivals, setArrivals] = createSignal(new Map<string, Arrival>(), { equals: false });

/** Returns true while this page fetches or checks a transfer. It has to stay open for that. */
export function isArriving(transfer: Transfer): boolean {
  return arrivals().has(transfer.offer_id);
}

/** Begins to receive an accepted transfer. Returns false if it has to be an ordinary download. */
export async function receiveDirectly(transfer: Transfer): Promise<boolean> {
  const isPossible = mayGoDirect(transfer) && "RTCPeerConnection" in window;
  if (!isPossible) return false;
  // After a second attempt, the socket may still have to say that the end of the first one is over.
  const isKnown = () =>
    state.transfers.some((one) => one.transfer_id === transfer.transfer_id && !isOver(one));
  await Promise.race([until(isKnown), delay(relayPatience)]);
  if (!(await begin(transfer.offer_id, transfer.file_size))) return false;
  receive(transfer);
  return true;
}

function receive(transfer: Transfer) {
  const id = transfer.offer_id;
  if (isArriving(transfer)) return;
  const arrival = new Arrival({ ...transfer });
  setArrivals((all) => all.set(id, arrival));
  void arrival.run().finally(() => setArrivals((all) => (all.delete(id), all)));
}

class Arrival {
  /** Takes the description of the sender. */
  answered = (_: string) => {};
  private room = room()!;
  private worker = startWorker();
  private position = 0;

  /** `offer` keeps the name and the size that the user has accepted. */
  constructor(private offer: Transfer) {}

  async run() {
    const { offer_id: id, filename } = this.offer;
    const close = () => this.worker.run("close").catch(() => {});
    try {
      if (!(await this.open())) return;
      if (await this.fetchChecked()) {
        const isChecked = Boolean(this.transfer?.file_hash);
        await save(id, filename, close);
        if (!isChecked) return report(texts().unchecked(filename));
        const signature = this.room.sign(["receipt", id]);
        return this.reportEnd({ bytes_transferred: this.position, verified: true, signature });
      }
      await close();
      // Who has only left the room can come back.
      if (room() === this.room) await remove(id);
    } catch (error) {
      await close();
      await remove(id);
      this.fail(error as Error);
    } finally {
      this.worker.stop();
    }
  }

  /** The transfer as it is now. It is missing for a moment after the server has started again. */
  private get transfer(): Transfer | undefined {
    const own = state.transfers.filter((one) => one.offer_id === this.offer.offer_id && isReceived(one));
    return own.find((one) => !isOver(one)) ?? own.at(-1);
  }

  /** The relay completes a transfer before this page has stored the last bytes. A lapsed one may go on. */
  private get isGivenUp(): boolean {
    const { transfer } = this;
    if (room() !== this.room || connection() === "ended") return true;
    return transfer !== undefined && isOver(transfer) && transfer.status !== "completed" && !transfer.lapsed;
  }

  private get mayMove(): boolean {
    const { transfer } = this;
    if (!transfer || transfer.lapsed || this.isGivenUp) return false;
    return transfer.waiting_for ? transfer.waiting_for === this.room.self : transfer.status !== "paused";
  }

  /** Waits while another page writes the part. Returns false if that one has brought it to an end. */
  private async open(): Promise<boolean> {
    const id = this.offer.offer_id;
    while (await isBegun(id)) {
      const size = await this.worker.run("open", await partOf(id));
      if (size !== undefined) {
        this.position = size;
        return isBegun(id);
      }
      await delay(retryAfter);
    }
    return false;
  }

  /** Returns true when the part is whole and no hash contradicts it; false if the transfer is given up. */
  private async fetchChecked(): Promise<boolean> {
    for (let fetches = 1; ; fetches++) {
      await this.fetchRest();
      if (this.isGivenUp) return false;
      this.reportProgress();
      const hash = await this.worker.run("finish");
      // If the sender has left without a hash, this is as good as an ordinary download.
      const hasLeft = () =>
        this.transfer?.status === "completed" && !participant(this.offer.sender_id)?.online;
      await until(() => this.isGivenUp || Boolean(this.transfer?.file_hash) || hasLeft());
      if (this.isGivenUp) return false;
      const { file_hash, hash_signature, status } = this.transfer!;
      if (!file_hash || hash_signature === this.room.sign(["hash", this.offer.offer_id, hash])) return true;
      if (fetches === fetchesMax || status === "completed")
        throw new Error(texts().damaged(this.offer.filename));
      this.position = await this.worker.run("empty");
    }
  }

  /** Each round begins with the channel: after a pause, or when the sender is back, it may open again. */
  private async fetchRest() {
    const size = this.offer.file_size;
    while (this.position < size) {
      await until(() => this.isGivenUp || (this.mayMove && connection() === "open"));
      if (this.isGivenUp) return;
      const [transfer, before, round] = [this.transfer!, this.position, new AbortController()];
      const { signal } = round;
      void until(() => !this.mayMove, signal).then(() => round.abort());
      const exchange = (sdp: string) => {
        if (!signal.aborted) sendDescription(transfer, sdp);
        return new Promise<string>((resolve) => (this.answered = resolve));
      };
      try {
        if (transfer.direct && !isOver(transfer))
          await this.store(transfer, "channel", readChannel(this.position, size, exchange, signal));
        if (this.position < size)
          await this.store(transfer, "relay", readRelay(transfer, this.position, round));
        if (this.position === before) await delay(retryAfter);
      } finally {
        round.abort();
      }
    }
  }

  private async store(
    { transfer_id }: Transfer,
    way: "channel" | "relay",
    source: AsyncIterable<Uint8Array>,
  ) {
    const batch: Uint8Array[] = [];
    let end = this.position;
    for await (const bytes of source) {
      end += bytes.length;
      if (end > this.offer.file_size) throw new Error(texts().damaged(this.offer.filename));
      noteWay(transfer_id, way);
      batch.push(bytes);
      if (end - this.position < batchBytes) continue;
      this.position = await this.worker.run("append", batch.splice(0));
      // The server cannot see the bytes of a channel.
      if (way === "channel") this.reportProgress();
    }
    this.position = await this.worker.run("append", batch);
  }

  private reportProgress() {
    const { transfer } = this;
    if (!transfer || isOver(transfer)) return;
    // The last byte completes the transfer, so it counts only after the check.
    const bytes_transferred = Math.min(this.position, this.offer.file_size - 1);
    sendMessage({ type: "FILE_SHARE_PROGRESS", transfer_id: transfer.transfer_id, bytes_transferred });
  }

  private fail(error: Error) {
    const { transfer } = this;
    if (!transfer || this.isGivenUp) return;
    if (error.name !== "QuotaExceededError") {
      reportProblem(error);
      return this.reportEnd({ error: error.message });
    }
    report(texts().full(transfer.filename));
    noteWay(transfer.transfer_id, "relay");
    download(transfer);
  }

  /** Reports how it has ended, as soon as the server can take that. */
  private reportEnd(end: object) {
    void until(() => this.isGivenUp || (connection() === "open" && this.transfer?.lapsed === false))
      .then<unknown>(() => this.isGivenUp || postPatiently([this.transfer!.transfer_id, "progress"], end))
      .catch(() => {});
  }
}

/** Yields the content from `position` on. Ends early if the connection breaks, or is silent for too long. */
async function* readRelay(transfer: Transfer, position: number, round: AbortController) {
  const watch = () => setTimeout(() => round.abort(), relayPatience);
  let timer = watch();
  try {
    const headers = { Range: `bytes=${position}-` };
    const answer = await fetch(base + transfer.content_url, {
      headers,
      signal: round.signal,
      cache: "no-store",
    });
    if (answer.status !== 206 && !(answer.ok && position === 0)) return;
    for (const reader = answer.body!.getReader(); ; timer = watch()) {
      const { value } = await reader.read();
      clearTimeout(timer);
      if (!value) return;
      yield value;
    }
  } catch {
    // The next round goes on from what has arrived.
  } finally {
    clearTimeout(timer);
  }
}

function isReceived(transfer: Transfer): boolean {
  return transfer.accepted && transfer.receiver_id === room()?.self;
}

/** Waits until `condition`, which reads signals, is true. After `signal`, it looks no more. */
function until(condition: () => boolean, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) =>
    createRoot((dispose) => {
      signal?.addEventListener("abort", dispose);
      createEffect(() => condition() && (dispose(), resolve()));
    }),
  );
}

const delay = (milliseconds: number) => new Promise((resolve) => setTimeout(resolve, milliseconds));

onDescription("sender_id", (transfer, sdp) => arrivals().get(transfer.offer_id)?.answered(sdp));

createRoot(() => {
  const isAtWork = createMemo(() => state.transfers.some((one) => isArriving(one) && !one.lapsed));
  createEffect(() => isAtWork() && stayAwake());
});

// After a reload, the parts say what was on its way.
onMessage((message) => {
  if (message.type !== "ROOM_STATE") return;
  for (const transfer of state.transfers.filter(isReceived))
    void isBegun(transfer.offer_id).then((is) => is && isReceived(transfer) && receive(transfer));
});
