// Subscribes to file events in all projects that the user can see. After a reconnect, pages reload their data,
// so missed events never have to be replayed.

import { createSignal } from "solid-js";
import { basePath } from "../router";
import type { Entry } from "./types";

/** Something that happened to a file or folder, or a change of who can read a project. */
export interface FileEvent {
  type: "file_added" | "file_updated" | "file_deleted" | "file_renamed" | "readers_changed" | string;
  /** The project ID. */
  project: string;
  path: string | null;
  old_path: string | null;
  entry: Entry | null;
  by: { user: string | null; device: string | null } | null;
}

/** `null` means that events may have been missed, so the listener has to reload its data. */
type Listener = (events: FileEvent[] | null) => void;

const MIN_RETRY_MS = 500;
const MAX_RETRY_MS = 30_000;
/** How long the app waits at startup for the socket to open. */
const CONNECT_TIMEOUT_MS = 1000;

const listeners = new Set<Listener>();
const [isOnline, setOnline] = createSignal(true);
/** False while the server cannot be reached. */
export { isOnline };
let isLive = false;
/** True if pages may have loaded data while the socket was closed. */
let mayHaveMissedEvents = false;

let socket: WebSocket | undefined;
let retryDelay = MIN_RETRY_MS;
let retryTimer: number | undefined;
let onRefused: () => void;

/**
 * Reacts immediately when the browser goes offline or comes back online. Calls `checkSession` whenever a
 * reachable server closes or refuses the socket, which it does when the session has ended.
 */
export function watchNetwork(checkSession: () => void) {
  onRefused = checkSession;
  addEventListener("offline", checkConnection);
  addEventListener("online", () => retryDelay > MIN_RETRY_MS && open());
}

/** Calls `listener` for each event until the returned function is called. */
export function onEvents(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Opens the socket. Resolves when it has opened or failed, or after a timeout. */
export async function connect() {
  if (isLive) return;
  await new Promise((resolve) => {
    const opened = open();
    for (const outcome of ["open", "close"]) opened.addEventListener(outcome, resolve);
    setTimeout(resolve, CONNECT_TIMEOUT_MS);
  });
  mayHaveMissedEvents ||= !isLive;
}

function open(): WebSocket {
  if (socket) return socket;
  const opened = new WebSocket(`${location.origin.replace(/^http/, "ws")}${basePath}/api/events`);
  socket = opened;
  opened.onopen = () => {
    retryDelay = MIN_RETRY_MS;
    isLive = true;
    setOnline(true);
    if (mayHaveMissedEvents) notify(null);
    mayHaveMissedEvents = false;
  };
  opened.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    notify(message.resync ? null : message.events);
  };
  opened.onclose = async () => {
    if (socket !== opened) return;
    reconnectLater();
    await checkConnection();
    if (isOnline()) onRefused();
  };
  return opened;
}

/**
 * Updates `isOnline`. A closed socket does not mean that the server is unreachable, because some proxies do
 * not forward WebSockets.
 */
export async function checkConnection() {
  const health = await fetch(`${basePath}/healthz`).catch(() => undefined);
  // A socket can take minutes to notice that the network is gone.
  if (!setOnline(Boolean(health?.ok)) && socket) reconnectLater();
}

function reconnectLater() {
  disconnect();
  retryTimer = window.setTimeout(open, retryDelay * (0.5 + Math.random() / 2));
  retryDelay = Math.min(retryDelay * 2, MAX_RETRY_MS);
}

/** Reloads the visible data after this page has made a change, unless events will report the change. */
export function refresh() {
  if (!isLive) notify(null);
}

/** Reloads the visible data after a large change, whose events can arrive many seconds after its response. */
export function refreshNow() {
  notify(null);
}

/** Closes the socket without reconnecting. */
export function disconnect() {
  clearTimeout(retryTimer);
  isLive = false;
  mayHaveMissedEvents = true;

  const previous = socket;
  socket = undefined;
  previous?.close();
}

function notify(events: FileEvent[] | null) {
  listeners.forEach((listener) => listener(events));
}
