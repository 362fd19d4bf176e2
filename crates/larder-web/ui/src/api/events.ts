// Follows what happens in all projects that the user can see. After a lost connection, pages load what they
// show again, so nothing has to be remembered here.

import { createSignal } from "solid-js";
import { base } from "../address";
import type { Entry } from "./types";

/** Something that happened to a file or folder. */
export interface FileEvent {
  type: "file_added" | "file_updated" | "file_deleted" | "file_renamed" | string;
  /** The id of the project. */
  project: string;
  path: string | null;
  old_path: string | null;
  entry: Entry | null;
  by: { user: string | null; device: string | null } | null;
}

/** Learns of events. `null` means that some may be missing, so that pages have to load all again. */
type Listener = (events: FileEvent[] | null) => void;

const retryMin = 500;
const retryMax = 30_000;

const listeners = new Set<Listener>();
const [isOnline, setOnline] = createSignal(true);
/** False while the server cannot be reached. */
export { isOnline };
let isLive = false;

let socket: WebSocket | undefined;
let wait = retryMin;

addEventListener("offline", checkConnection);
addEventListener("online", () => wait > retryMin && connect());

/** Calls `listener` for each event until the returned function is called. */
export function onEvents(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Begins to follow the events. */
export function connect() {
  if (socket) return;
  const opened = new WebSocket(`${location.origin.replace(/^http/, "ws")}${base}/api/events`);
  socket = opened;
  opened.onopen = () => {
    const wasLost = wait > retryMin;
    wait = retryMin;
    isLive = true;
    setOnline(true);
    if (wasLost) notify(null);
  };
  opened.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    notify(message.resync ? null : message.events);
  };
  opened.onclose = () => {
    if (socket !== opened) return;
    connectLater();
    void checkConnection();
  };
}

/** Finds out whether the server can be reached. Some proxies pass no WebSockets. */
export async function checkConnection() {
  const health = await fetch(`${base}/healthz`).catch(() => undefined);
  // A socket notices a lost network only after minutes.
  if (!setOnline(Boolean(health?.ok)) && socket) connectLater();
}

function connectLater() {
  disconnect();
  isLive = false;
  setTimeout(connect, wait * (0.5 + Math.random() / 2));
  wait = Math.min(wait * 2, retryMax);
}

/** Loads what is shown again after a change by this page, unless its events arrive anyway. */
export function refresh() {
  if (!isLive) notify(null);
}

/** Ends this after a log-out. */
export function disconnect() {
  const last = socket;
  socket = undefined;
  last?.close();
}

function notify(events: FileEvent[] | null) {
  listeners.forEach((listener) => listener(events));
}
