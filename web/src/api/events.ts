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
/** How long the first page waits for the events, in milliseconds. */
const patience = 1000;

const listeners = new Set<Listener>();
const [isOnline, setOnline] = createSignal(true);
/** False while the server cannot be reached. */
export { isOnline };
let isLive = false;
/** True if pages may have loaded something while no events arrived. */
let isBehind = false;

let socket: WebSocket | undefined;
let wait = retryMin;

addEventListener("offline", checkConnection);
addEventListener("online", () => wait > retryMin && open());

/** Calls `listener` for each event until the returned function is called. */
export function onEvents(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Begins to follow the events. Resolves when they arrive, or when pages should no longer wait for that. */
export async function connect() {
  if (isLive) return;
  await new Promise((resolve) => {
    const opened = open();
    for (const outcome of ["open", "close"]) opened.addEventListener(outcome, resolve);
    setTimeout(resolve, patience);
  });
  isBehind ||= !isLive;
}

function open(): WebSocket {
  if (socket) return socket;
  const opened = new WebSocket(`${location.origin.replace(/^http/, "ws")}${base}/api/events`);
  socket = opened;
  opened.onopen = () => {
    wait = retryMin;
    isLive = true;
    setOnline(true);
    if (isBehind) notify(null);
    isBehind = false;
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
  return opened;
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
  isBehind = true;
  setTimeout(open, wait * (0.5 + Math.random() / 2));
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
