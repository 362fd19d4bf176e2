// A room client with a fake server, for unit tests.

import { createRoot } from "solid-js";
import { afterEach, beforeEach, onTestFinished, vi } from "vitest";
import { Problem } from "../api/client";
import { activate } from "../i18n";
import * as en from "../i18n/en";
import { createRetry } from "../uploads/retry";
import type { RoomApi } from "./api";
import { createRoomClient, type KeyValueStore } from "./client";
import type { Code, Field } from "./keys";
import type { Message, Transfer } from "./messages";

export const CODE: Code = { room: "4827", words: ["apple", "fox", "river", "stone"] };

/** Stands in for the real signature, whose key derivation is slow on purpose. */
export const sign = (fields: Field[]) => `signed(${fields.join()})`.split("").reverse().join("");

export const advance = (milliseconds = 0) => vi.advanceTimersByTimeAsync(milliseconds);
export const problem = (status: number) => new Problem(status, "internal", `${status}`);

export function useFakeEnvironment() {
  beforeEach(() => {
    vi.useFakeTimers();
    activate("en", en.core);
  });
  afterEach(() => void vi.useRealTimers());
}

/** Runs `create` in a reactive root that lasts until the test ends. */
export function inRoot<Value>(create: () => Value): Value {
  return createRoot((dispose) => {
    onTestFinished(dispose);
    return create();
  });
}

export function memoryStorage(): KeyValueStore {
  const items = new Map<string, string>();
  return {
    getItem: (key) => items.get(key) ?? null,
    setItem: (key, value) => items.set(key, value),
    removeItem: (key) => items.delete(key),
  };
}

/** Returns a pending offer from the participant "peer". The client under test is the participant "self". */
export function transfer(fields: Partial<Transfer> = {}): Transfer {
  return {
    transfer_id: "offer",
    offer_id: "offer",
    sender_id: "peer",
    receiver_id: null,
    status: "pending",
    filename: "a.txt",
    file_size: 5,
    file_count: 0,
    chunk_size: 65_536,
    bytes_transferred: 0,
    accepted: false,
    offer_sealed: false,
    accept_sealed: false,
    direct: false,
    timed_out: false,
    ...fields,
  } as Transfer;
}

export function setUpClient({ isLoggedIn = true, tabStorage = memoryStorage() } = {}) {
  const sockets: WebSocket[] = [];
  const api = {
    create: vi.fn<RoomApi["create"]>(async () => {}),
    join: vi.fn<RoomApi["join"]>(),
    close: vi.fn<RoomApi["close"]>(),
    openSocket() {
      sockets.push({ OPEN: 1, readyState: 1, send: vi.fn(), close: vi.fn() } as unknown as WebSocket);
      return sockets.at(-1)!;
    },
    offer: vi.fn<RoomApi["offer"]>(async () => transfer()),
    accept: vi.fn<RoomApi["accept"]>(async () => transfer({ accepted: true, receiver_id: "self" })),
    listFiles: vi.fn<RoomApi["listFiles"]>(),
    report: vi.fn<RoomApi["report"]>(),
    reject: vi.fn(),
    pause: vi.fn(),
    resume: vi.fn(),
    cancel: vi.fn(),
    uploadPart: vi.fn<RoomApi["uploadPart"]>(async () => 204),
    fetchContent: vi.fn<RoomApi["fetchContent"]>(),
    download: vi.fn(),
  };
  api.join.mockResolvedValue({ participant_id: "self", token: "token" } as Awaited<
    ReturnType<RoomApi["join"]>
  >);
  const client = createRoomClient({
    api,
    retry: createRetry(async () => {}),
    deriveKeys: async (code) => ({ proof: `proof of ${code.room}`, sign }),
    isLoggedIn: () => isLoggedIn,
    tabStorage,
    browserStorage: memoryStorage(),
    defaultGuestName: "iPhone",
  });

  async function push(message: Message, socket = sockets.at(-1)!) {
    socket.onmessage!({ data: JSON.stringify(message) } as MessageEvent);
    await advance();
  }

  return {
    api,
    client,
    sockets,
    /** Delivers a message from the server. */
    push,
    pushTransfer: (changed: Transfer) => push({ type: "FILE_SHARE_PROGRESS", transfer: changed }),
    pushState(transfers: Transfer[] = [], online = ["self", "peer"]) {
      const participants = online.map((id) => ({ participant_id: id, name: id, online: true }));
      return push({ type: "ROOM_STATE", participants, transfers });
    },
    /** Closes the socket from the server's side. */
    disconnect(code = 1006) {
      sockets.at(-1)!.onclose!({ code } as CloseEvent);
    },
  };
}
