// The receiving side of direct transfers. Bytes are appended to one partial file from two sources: first a data
// channel, and then the relay from the same offset if the channel fails. A file that does not match the signed
// hash is never saved.
//
// The partial file is in the origin private file system, because it has to survive a reload. A file
// from `showSaveFilePicker` and a download that a service worker feeds do not.

import { createEffect, createRoot, createSignal } from "solid-js";
import type { Schemas } from "../../api/types";
import { featureTexts } from "../../i18n/features";
import type { RoomApi } from "../api";
import type { Room, RoomClient } from "../client";
import { canGoDirect, isFinished, type Transfer } from "../messages";
import type { readChannel } from "./channel";
import type { PartialFiles } from "./partial-files";
import type { Route, RouteLog } from "./routes";
import { onDescription, sendDescription } from "./signaling";

/** Bytes are batched because each message to the worker leaves 3 KB of garbage, collected only after 100 MB. */
const BATCH_BYTES = 1 << 20;
const RETRY_MS = 1000;
/** How long to wait for the next bytes from the relay. */
const RELAY_TIMEOUT_MS = 30_000;
/** How many times a file is fetched before a hash mismatch becomes an error. */
const MAX_FETCHES = 2;

const texts = () => featureTexts().rooms.receiver;

export interface DirectReceiverDeps {
  client: RoomClient;
  routes: RouteLog;
  partialFiles: PartialFiles;
  readChannel: typeof readChannel;
  hasWebRtc: boolean;
  onNotice: (text: string) => void;
  onError: (error: unknown) => void;
}

export function createDirectReceiver(deps: DirectReceiverDeps) {
  const { client, partialFiles } = deps;
  const { state } = client;
  /** Keyed by offer ID, which unlike a transfer ID survives a server restart. */
  const [downloads, setDownloads] = createSignal<Record<string, Download | undefined>>({});

  onDescription(client, "sender_id", (transfer, sdp) => downloads()[transfer.offer_id]?.onAnswer(sdp));
  client.onMessage((message) => {
    if (message.type !== "ROOM_STATE") return;
    for (const transfer of state.transfers) void resumeIfPartial(transfer);
  });

  /** After a reload, the partial files show which transfers were in progress. */
  async function resumeIfPartial(transfer: Transfer) {
    const isOwn = () => isAcceptedBy(client, transfer);
    if (isOwn() && (await partialFiles.isInProgress(transfer.offer_id)) && isOwn()) start(transfer);
  }

  /** Returns true while this tab is fetching or verifying a transfer, and therefore has to stay open. */
  function isReceiving(transfer: Transfer): boolean {
    return Boolean(downloads()[transfer.offer_id]);
  }

  /** Starts receiving an accepted transfer. Returns false if it has to be a regular download. */
  async function receive(transfer: Transfer): Promise<boolean> {
    if (!canGoDirect(transfer) || !deps.hasWebRtc) return false;
    // When an offer is accepted a second time, `state` may still show the finished first attempt.
    const isKnown = () =>
      state.transfers.some((other) => other.transfer_id === transfer.transfer_id && !isFinished(other));
    await Promise.race([until(isKnown), delay(RELAY_TIMEOUT_MS)]);
    if (!(await partialFiles.create(transfer.offer_id, transfer.file_size))) return false;
    start(transfer);
    return true;
  }

  function start(transfer: Transfer) {
    const id = transfer.offer_id;
    if (isReceiving(transfer)) return;
    const download = new Download(deps, { ...transfer });
    setDownloads((all) => ({ ...all, [id]: download }));
    void download.run().finally(() => setDownloads((all) => ({ ...all, [id]: undefined })));
  }

  return {
    receive,
    isReceiving,
    /** Returns true while any transfer that has not timed out is being received. */
    isBusy: () => state.transfers.some((transfer) => isReceiving(transfer) && !transfer.timed_out),
  };
}

/** Receives one file. */
class Download {
  /** Receives the sender's SDP answer. */
  onAnswer: (sdp: string) => void = () => {};
  private readonly client: RoomClient;
  private readonly files: PartialFiles;
  private readonly room: Room;
  private readonly worker: ReturnType<PartialFiles["startWorker"]>;
  private position = 0;

  /** `offer` is a snapshot of the name and size that the user has accepted. */
  constructor(
    private readonly deps: DirectReceiverDeps,
    private readonly offer: Transfer,
  ) {
    this.client = deps.client;
    this.files = deps.partialFiles;
    this.room = deps.client.room()!;
    this.worker = deps.partialFiles.startWorker();
  }

  async run() {
    const { offer_id: id, filename } = this.offer;
    const close = () => this.worker.run("close").catch(() => {});
    try {
      if (!(await this.open())) return;
      if (await this.fetchAndVerify()) {
        const isVerified = Boolean(this.transfer?.hash_signature);
        await this.files.save(id, filename, close);
        if (!isVerified) return this.deps.onNotice(texts().unchecked(filename));
        const signature = this.room.sign(["receipt", id]);
        return this.reportOutcome({ bytes_transferred: this.position, verified: true, signature });
      }
      await close();
      // Keep the file if the user has only left the room, because they can come back.
      if (this.client.room() === this.room) await this.files.remove(id);
    } catch (error) {
      await close();
      await this.files.remove(id);
      this.fail(error as Error);
    } finally {
      this.worker.stop();
    }
  }

  /** The current state of the transfer. It is briefly missing after a server restart. */
  private get transfer(): Transfer | undefined {
    const acceptedTransfers = this.client.state.transfers.filter(
      (transfer) => transfer.offer_id === this.offer.offer_id && isAcceptedBy(this.client, transfer),
    );
    return acceptedTransfers.find((transfer) => !isFinished(transfer)) ?? acceptedTransfers.at(-1);
  }

  /**
   * True if receiving should stop. A completed transfer is not abandoned, because the relay completes it
   * before its last bytes are stored. Neither is a timed-out transfer, because the sender can revive it.
   */
  private get isAbandoned(): boolean {
    const { transfer } = this;
    if (this.client.room() !== this.room || this.client.connection() === "closed") return true;
    return (
      transfer !== undefined && isFinished(transfer) && transfer.status !== "completed" && !transfer.timed_out
    );
  }

  private get canProceed(): boolean {
    const { transfer } = this;
    if (!transfer || transfer.timed_out || this.isAbandoned) return false;
    return transfer.waiting_for ? transfer.waiting_for === this.room.self : transfer.status !== "paused";
  }

  /** Waits while another tab is writing the file. Returns false if that tab has saved or removed it. */
  private async open(): Promise<boolean> {
    const id = this.offer.offer_id;
    while (await this.files.isInProgress(id)) {
      const size = await this.worker.run("open", await this.files.getHandle(id));
      if (size !== undefined) {
        this.position = size;
        return this.files.isInProgress(id);
      }
      await delay(RETRY_MS);
    }
    return false;
  }

  /**
   * Returns true once the file is complete and matches the sender's hash, if there is one. Returns false if
   * the transfer is abandoned.
   */
  private async fetchAndVerify(): Promise<boolean> {
    for (let fetches = 1; ; fetches++) {
      await this.fetchRemaining();
      if (this.isAbandoned) return false;
      this.reportProgress();
      const hash = await this.worker.run("finish");
      // If the sender left without sending a hash, the file is as trustworthy as a regular download.
      const hasLeft = () =>
        this.transfer?.status === "completed" && !this.client.participant(this.offer.sender_id)?.online;
      await until(() => this.isAbandoned || Boolean(this.transfer?.hash_signature) || hasLeft());
      if (this.isAbandoned) return false;
      const { hash_signature, status } = this.transfer!;
      const expected = this.room.sign(["hash", this.offer.offer_id, hash]);
      if (!hash_signature || hash_signature === expected) return true;
      if (fetches === MAX_FETCHES || status === "completed")
        throw new Error(texts().damaged(this.offer.filename));
      this.position = await this.worker.run("reset");
    }
  }

  /** Each round tries the channel first, because it may open again after a pause or when the sender returns. */
  private async fetchRemaining() {
    const size = this.offer.file_size;
    while (this.position < size) {
      await until(() => this.isAbandoned || (this.canProceed && this.client.connection() === "open"));
      if (this.isAbandoned) return;
      const [transfer, before, round] = [this.transfer!, this.position, new AbortController()];
      const { signal } = round;
      void until(() => !this.canProceed, signal).then(() => round.abort());
      const exchange = (sdp: string) => {
        if (!signal.aborted) sendDescription(this.client, transfer, sdp);
        return new Promise<string>((resolve) => (this.onAnswer = resolve));
      };
      try {
        if (transfer.direct && !isFinished(transfer))
          await this.store(transfer, "channel", this.deps.readChannel(this.position, size, exchange, signal));
        if (this.position < size)
          await this.store(transfer, "relay", readRelay(this.client.api, transfer, this.position, round));
        if (this.position === before) await delay(RETRY_MS);
      } finally {
        round.abort();
      }
    }
  }

  private async store({ transfer_id }: Transfer, route: Route, source: AsyncIterable<Uint8Array>) {
    const batch: Uint8Array[] = [];
    let end = this.position;
    for await (const bytes of source) {
      end += bytes.length;
      if (end > this.offer.file_size) throw new Error(texts().damaged(this.offer.filename));
      this.deps.routes.record(transfer_id, route);
      batch.push(bytes);
      if (end - this.position < BATCH_BYTES) continue;
      this.position = await this.worker.run("append", batch.splice(0));
      // The server cannot observe progress on a channel.
      if (route === "channel") this.reportProgress();
    }
    this.position = await this.worker.run("append", batch);
  }

  private reportProgress() {
    const { transfer } = this;
    if (!transfer || isFinished(transfer)) return;
    // The last byte completes the transfer, so it is reported only after verification.
    const bytes_transferred = Math.min(this.position, this.offer.file_size - 1);
    this.client.sendMessage({
      type: "FILE_SHARE_PROGRESS",
      transfer_id: transfer.transfer_id,
      bytes_transferred,
    });
  }

  private fail(error: Error) {
    const { transfer } = this;
    if (!transfer || this.isAbandoned) return;
    if (error.name !== "QuotaExceededError") {
      this.deps.onError(error);
      return this.reportOutcome({ error: error.message });
    }
    this.deps.onNotice(texts().full(transfer.filename));
    this.deps.routes.record(transfer.transfer_id, "relay");
    this.client.api.download(transfer);
  }

  /** Reports the outcome as soon as the connection is open and the transfer is not timed out. */
  private reportOutcome(outcome: Schemas["RoomReport"]) {
    void until(
      () => this.isAbandoned || (this.client.connection() === "open" && this.transfer?.timed_out === false),
    )
      .then<unknown>(() => this.isAbandoned || this.client.postReport(this.transfer!.transfer_id, outcome))
      .catch(() => {});
  }
}

/** Yields the content from `position` on. Ends early if the connection breaks, or times out. */
async function* readRelay(api: RoomApi, transfer: Transfer, position: number, round: AbortController) {
  const startTimer = () => setTimeout(() => round.abort(), RELAY_TIMEOUT_MS);
  let timer = startTimer();
  try {
    const response = await api.fetchContent(transfer, position, round.signal);
    if (response.status !== 206 && !(response.ok && position === 0)) return;
    for (const reader = response.body!.getReader(); ; timer = startTimer()) {
      const { value } = await reader.read();
      clearTimeout(timer);
      if (!value) return;
      yield value;
    }
  } catch {
    // The next round resumes from the current position.
  } finally {
    clearTimeout(timer);
  }
}

function isAcceptedBy(client: RoomClient, transfer: Transfer): boolean {
  return transfer.accepted && transfer.receiver_id === client.room()?.self;
}

/** Resolves when the reactive `condition` becomes true. Never resolves if `signal` is aborted first. */
function until(condition: () => boolean, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) =>
    createRoot((dispose) => {
      signal?.addEventListener("abort", dispose);
      createEffect(() => {
        if (!condition()) return;
        dispose();
        resolve();
      });
    }),
  );
}

function delay(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
