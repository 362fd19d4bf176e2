// The room that this page is in: who is there, and its transfers. The page stays in it while it shows other
// addresses of the app, and joins it again after a lost connection, or after a restart of the server.

import { createSignal } from "solid-js";
import { createStore, reconcile } from "solid-js/store";
import { base } from "../address";
import { Problem, call } from "../api/call";
import { me } from "../session/session";
import { patiently } from "../uploads/patience";
import { keysOf, newCode, type Code, type Keys } from "./keys";
import type { Message, Participant, Transfer } from "./messages";

const retryMin = 500;
const retryMax = 5000;
/** How often a room is asked for after the server was away. Its creator may open it again meanwhile. */
const missesMax = 6;
/** How many numbers are tried for a new room. */
const numbersMax = 5;

export interface Room extends Keys {
  code: Code;
  /** The id of the participant that this page is. */
  self: string;
  token: string;
}

const [room, setRoom] = createSignal<Room>();
const [connection, setConnection] = createSignal<"opening" | "open" | "lost" | "ended">("opening");
const [state, setState] = createStore({ participants: [] as Participant[], transfers: [] as Transfer[] });
export { connection, room, state };

const listeners = new Set<(message: Message) => void>();
let socket: WebSocket | undefined;

/** Calls `listener` for each message of the server, after `state` has taken it. */
export function onMessage(listener: (message: Message) => void) {
  listeners.add(listener);
}

/** Sends a message over the socket. Without a connection, it is lost. */
export function sendMessage(message: object) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message));
}

/** Returns the path of an endpoint of a room. */
export function ofRoom({ code }: Pick<Room, "code">, ...steps: string[]): string {
  return ["/api/rooms", code.room, ...steps.map(encodeURIComponent)].join("/");
}

/** Calls an endpoint below `file-transfer`, such as `[id, "pause"]`. */
export function callRoom<Answer>(method: string, steps: string[], body?: object): Promise<Answer> {
  const headers = { "Larder-Room": room()!.token };
  return call(method, ofRoom(room()!, "file-transfer", ...steps), { body, headers, isLogIn: true });
}

/** Posts what the other end waits for, and again as long as the server is away or busy. */
export function postPatiently(steps: string[], body: object): Promise<void> {
  return patiently(() => callRoom("POST", steps, body));
}

export function participant(id?: string | null): Participant | undefined {
  return state.participants.find((one) => one.participant_id === id);
}

export function isOver(transfer: Transfer): boolean {
  return !["pending", "active", "paused"].includes(transfer.status);
}

/** Returns true if this tab has opened the room. */
export function isCreator({ code, proof }: Pick<Room, "code" | "proof">): boolean {
  return Boolean(me()) && sessionStorage.getItem(`room ${code.room}`) === proof;
}

/** Opens a new room, and joins it. */
export async function openRoom() {
  for (let tried = 1; ; tried++) {
    const code = newCode();
    const keys = await keysOf(code);
    try {
      await call("POST", "/api/rooms", { body: { room_id: code.room, proof: keys.proof } });
    } catch (error) {
      if ((error as Problem).status === 409 && tried < numbersMax) continue;
      throw error;
    }
    sessionStorage.setItem(`room ${code.room}`, keys.proof);
    return enter(await join({ code, ...keys }));
  }
}

/** Joins a room. Throws a `Problem` if the code is wrong. */
export async function joinRoom(code: Code) {
  enter(await join({ code, ...(await keysOf(code)) }));
}

/** Changes the name that the others see. */
export async function rename(name: string) {
  localStorage.setItem("guest-name", name);
  await join(room()!);
}

/** Leaves the room. With `forAll`, its creator ends it. */
export async function leaveRoom(forAll = false) {
  const left = room();
  enter(undefined);
  if (!left || !forAll) return;
  sessionStorage.removeItem(`room ${left.code.room}`);
  await call("DELETE", ofRoom(left), { headers: { "Larder-Room": left.token } });
}

function enter(next: Room | undefined) {
  const last = socket;
  socket = undefined;
  last?.close();
  setState({ participants: [], transfers: [] });
  setConnection("opening");
  setRoom(next);
  if (next) connect(next);
}

/** The cookie makes this browser the same participant as before. */
async function join(wanted: Keys & { code: Code; token?: string }): Promise<Room> {
  const { code, proof } = wanted;
  // The same proof opens the same room again.
  if (isCreator(wanted)) await call("POST", "/api/rooms", { body: { room_id: code.room, proof } });
  const name = me() ? "" : (localStorage.getItem("guest-name") ?? deviceName());
  const joined = await call<{ participant_id: string; token: string }>("POST", ofRoom(wanted, "join"), {
    body: { proof, name },
    headers: wanted.token ? { "Larder-Room": wanted.token } : {},
    isLogIn: true,
  });
  return Object.assign(wanted, { self: joined.participant_id, token: joined.token });
}

/** A guest needs not type a name first. */
function deviceName(): string {
  return navigator.userAgent.match(/iPhone|iPad|Android|Windows|Mac|Linux(?!; Android)/)?.[0] ?? "";
}

function connect(own: Room) {
  const opened = new WebSocket(`${location.origin.replace(/^http/, "ws")}${base}${ofRoom(own, "ws")}`);
  socket = opened;
  opened.onmessage = ({ data }) => socket === opened && take(JSON.parse(data));
  opened.onclose = ({ code }) => socket === opened && void reconnect(own, code);
}

// A socket notices a lost network only after minutes.
addEventListener("offline", () => socket?.dispatchEvent(new Event("close")));

async function reconnect(own: Room, closeCode?: number) {
  const last = socket;
  socket = undefined;
  last?.close();
  setConnection("lost");
  // 1000 says that the room has ended. Its creator must not open it again: the code has to stop working.
  if (closeCode === 1000) sessionStorage.removeItem(`room ${own.code.room}`);
  // After a restart of the server, its creator may come back later.
  for (
    let wait = retryMin, tries = closeCode === 1000 ? 1 : missesMax;
    tries > 0;
    wait = Math.min(wait * 2, retryMax)
  ) {
    await new Promise((resolve) => setTimeout(resolve, wait));
    if (room() !== own) return;
    const problem = await join(own).then(
      () => undefined,
      (problem: Problem) => problem,
    );
    if (room() !== own) return;
    if (!problem) return connect(own);
    tries = problem.status === 404 ? tries - 1 : missesMax;
  }
  setConnection("ended");
}

function take(message: Message) {
  if (message.type === "ROOM_STATE") {
    setState("participants", reconcile(message.participants, { key: "participant_id" }));
    setState("transfers", reconcile(message.transfers, { key: "transfer_id" }));
    setConnection("open");
  } else if ("transfer" in message) {
    const at = state.transfers.findIndex((one) => one.transfer_id === message.transfer.transfer_id);
    setState("transfers", at < 0 ? state.transfers.length : at, message.transfer);
  }
  listeners.forEach((listener) => listener(message));
}
