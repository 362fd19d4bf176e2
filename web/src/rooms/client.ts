// The connection to a room, with its participants and transfers. The tab stays in the room while the user
// visits other pages, and rejoins after a lost connection or a server restart.

import { createSignal } from "solid-js";
import { createStore, reconcile } from "solid-js/store";
import type { Problem } from "../api/client";
import type { Schemas } from "../api/types";
import type { Retry } from "../uploads/retry";
import type { RoomApi } from "./api";
import { generateCode, type Code, type Keys } from "./keys";
import type { Message, Participant, Transfer } from "./messages";

const MIN_RETRY_MS = 500;
const MAX_RETRY_MS = 5000;
/**
 * Reconnecting gives up after this many 404s in a row. After a server restart, the creator needs time to
 * reopen the room.
 */
const MAX_MISSES = 6;
/** How many random room numbers to try if they are already in use. */
const MAX_CREATE_ATTEMPTS = 5;
/** The WebSocket close code with which the server reports that the room has been closed. */
const ROOM_CLOSED = 1000;

export interface Room extends Keys {
  code: Code;
  /** This tab's participant ID. */
  self: string;
  token: string;
}

export type KeyValueStore = Pick<Storage, "getItem" | "setItem" | "removeItem">;

export interface RoomClientDeps {
  api: RoomApi;
  retry: Retry;
  deriveKeys: (code: Code) => Promise<Keys>;
  isLoggedIn: () => boolean;
  /** Remembers which rooms this tab has created. */
  tabStorage: KeyValueStore;
  /** Remembers the name that a guest has chosen. */
  browserStorage: KeyValueStore;
  defaultGuestName: string;
}

export type RoomClient = ReturnType<typeof createRoomClient>;

export function createRoomClient(deps: RoomClientDeps) {
  const { api, retry, tabStorage, browserStorage } = deps;
  const [room, setRoom] = createSignal<Room>();
  const [connection, setConnection] = createSignal<"connecting" | "open" | "lost" | "closed">("connecting");
  const [state, setState] = createStore({ participants: [] as Participant[], transfers: [] as Transfer[] });
  const listeners = new Set<(message: Message) => void>();
  let socket: WebSocket | undefined;

  /** Creates a room with a random code, and joins it. */
  async function create() {
    for (let attempt = 1; ; attempt++) {
      const code = generateCode();
      const keys = await deps.deriveKeys(code);
      try {
        await api.create(code, keys.proof);
      } catch (error) {
        if ((error as Problem).status === 409 && attempt < MAX_CREATE_ATTEMPTS) continue;
        throw error;
      }
      tabStorage.setItem(creatorKey(code), keys.proof);
      return switchTo(await register({ code, ...keys }));
    }
  }

  /** Throws a `Problem` if the code is wrong. */
  async function join(code: Code) {
    switchTo(await register({ code, ...(await deps.deriveKeys(code)) }));
  }

  /** Changes the guest name that other participants see. */
  async function rename(name: string) {
    browserStorage.setItem("guest-name", name);
    await register(room()!);
  }

  /** Leaves the room. The creator can also close it for everyone. */
  async function leave({ close = false } = {}) {
    const previous = room();
    switchTo(undefined);
    if (!previous || !close) return;
    tabStorage.removeItem(creatorKey(previous.code));
    await api.close(previous);
  }

  /** Returns true if this tab has created the room. */
  function isCreator({ code, proof }: Pick<Room, "code" | "proof">): boolean {
    return deps.isLoggedIn() && tabStorage.getItem(creatorKey(code)) === proof;
  }

  function switchTo(next: Room | undefined) {
    closeSocket();
    setState({ participants: [], transfers: [] });
    setConnection("connecting");
    setRoom(next);
    if (next) connect(next);
  }

  /**
   * Joins the room on the server, and updates `target` in place. On a rejoin, a cookie identifies this tab as
   * the same participant.
   */
  async function register(target: Keys & { code: Code; token?: string }): Promise<Room> {
    const { code, proof } = target;
    // Creating a room is idempotent for the same proof. This reopens it after a server restart.
    if (isCreator(target)) await api.create(code, proof);
    const name = deps.isLoggedIn() ? "" : (browserStorage.getItem("guest-name") ?? deps.defaultGuestName);
    const joined = await api.join(code, { proof, name }, target.token);
    return Object.assign(target, { self: joined.participant_id, token: joined.token });
  }

  function connect(target: Room) {
    const opened = api.openSocket(target.code);
    socket = opened;
    opened.onmessage = ({ data }) => socket === opened && handleMessage(JSON.parse(data));
    opened.onclose = ({ code }) => socket === opened && void reconnect(target, code);
  }

  function closeSocket() {
    const previous = socket;
    socket = undefined;
    previous?.close();
  }

  async function reconnect(target: Room, closeCode?: number) {
    closeSocket();
    setConnection("lost");
    // The creator must not reopen a closed room, because its code has to stop working.
    if (closeCode === ROOM_CLOSED) tabStorage.removeItem(creatorKey(target.code));
    let missesLeft = closeCode === ROOM_CLOSED ? 1 : MAX_MISSES;
    for (let delay = MIN_RETRY_MS; missesLeft > 0; delay = Math.min(delay * 2, MAX_RETRY_MS)) {
      await new Promise((resolve) => setTimeout(resolve, delay));
      if (room() !== target) return;
      const problem = await register(target).then(
        () => undefined,
        (error: Problem) => error,
      );
      if (room() !== target) return;
      if (!problem) return connect(target);
      missesLeft = problem.status === 404 ? missesLeft - 1 : MAX_MISSES;
    }
    setConnection("closed");
  }

  function handleMessage(message: Message) {
    if (message.type === "ROOM_STATE") {
      setState("participants", reconcile(message.participants, { key: "participant_id" }));
      setState("transfers", reconcile(message.transfers, { key: "transfer_id" }));
      setConnection("open");
    } else if ("transfer" in message) {
      const index = state.transfers.findIndex((other) => other.transfer_id === message.transfer.transfer_id);
      setState("transfers", index < 0 ? state.transfers.length : index, message.transfer);
    }
    listeners.forEach((listener) => listener(message));
  }

  /** Creates or updates an offer, and retries after transient errors. */
  function postOffer(body: Schemas["RoomOffer"]) {
    // Read once, because the user may leave the room between two attempts.
    const current = room()!;
    return retry(() => api.offer(current, body));
  }

  /** Reports the outcome of a transfer, and retries after transient errors. */
  function postReport(transferId: string, body: Schemas["RoomReport"]) {
    const current = room()!;
    return retry(() => api.report(current, transferId, body));
  }

  return {
    api,
    room,
    connection,
    state,
    create,
    join,
    rename,
    leave,
    isCreator,
    postOffer,
    postReport,
    participant: (id?: string | null) => state.participants.find((other) => other.participant_id === id),
    /** Calls `listener` for each message from the server, after the message has been applied to `state`. */
    onMessage(listener: (message: Message) => void) {
      listeners.add(listener);
    },
    /** Sends a message over the socket. The message is dropped if the socket is not open. */
    sendMessage(message: object) {
      if (socket && socket.readyState === socket.OPEN) socket.send(JSON.stringify(message));
    },
    /** Treats the socket as closed. By itself, a socket can take minutes to notice that the network is gone. */
    handleOffline() {
      if (socket) void reconnect(room()!);
    },
  };
}

function creatorKey(code: Code): string {
  return `room ${code.room}`;
}
