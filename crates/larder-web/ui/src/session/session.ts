// Who is logged in. If the session ends while the app is in use, a log-in appears over the page, and what
// had been requested goes on afterwards.

import { createSignal } from "solid-js";
import { base } from "../address";
import { call, setCsrfToken, type Problem } from "../api/call";
import { connect, disconnect } from "../api/events";
import { forget, forgetUnless, recall, remember } from "../api/offline";
import type { Me, Server } from "../api/types";
import { loadProjects } from "../frame/projects";
import { signWithPasskey } from "./passkeys";

/** `undefined` until it is known, `null` for nobody. */
const [me, setMe] = createSignal<Me | null>();
const [server, setServer] = createSignal<Server>();
/** Why the log-in covers the page: the session has ended, or is too old for a change of the account. */
const [logInReason, setLogInReason] = createSignal<"ended" | "old">();
export { logInReason, me, server };

/** True if the browser offers passkeys here: it needs HTTPS, and a name in place of an IP address. */
export const hasPasskeys = "PublicKeyCredential" in window && !/^\[|^[\d.]+$/.test(location.hostname);

/** Under this address, the browser remembers who was logged in, for a start without a connection. */
const lastLogIn = `${base}/api/me`;

let renewed: Promise<void> | undefined;
let renew = () => {};
let refuse = () => {};

export function hasSession(): boolean {
  return Boolean(me());
}

/** Resolves when the user has logged in again. Throws `why` if the user does not want to. */
export function newSession(reason: "ended" | "old", why?: Error): Promise<void> {
  setLogInReason(reason);
  if (reason === "ended") void forget();
  renewed ??= new Promise((resolve, reject) => {
    renew = resolve;
    refuse = () => reject(why);
  });
  return renewed;
}

/** Ends the wait for a new log-in. */
export function keepSession() {
  setLogInReason(undefined);
  renewed = undefined;
  refuse();
}

/** Finds out what this server is, and who is logged in. */
export async function begin() {
  try {
    const about = setServer(await call<Server>("GET", "/api/server"));
    forgetUnless(lastLogIn, (last) => JSON.parse(last).user.user === about.user);
    if (about.user) enter(await prepare());
    else setMe(null);
  } catch (error) {
    const last: { about: Server; user: Me } | null = JSON.parse((await recall(lastLogIn)) ?? "null");
    if (!last || (error as Problem).status !== 0) throw error;
    setServer(last.about);
    void connect();
    enter(last.user);
  }
}

/**
 * Gets what the first page needs: without the projects, it would not know what the user may change, and
 * without the events, it would miss changes. It asks for the projects again if they are missing.
 */
async function prepare(): Promise<Me> {
  const [own] = await Promise.all([call<Me>("GET", "/api/me"), loadProjects().catch(() => {}), connect()]);
  return own;
}

/** Logs in. Throws a `Problem` for a wrong name, password or code. */
export function logIn(user: string, password: string, code?: string) {
  return logInAt("/api/auth/login", { user, password, code: code || undefined });
}

export async function logInWithPasskey() {
  await logInAt("/api/auth/login/passkey", { signature: await signWithPasskey() });
}

async function logInAt(path: string, body: object) {
  await call("POST", path, { body, isLogIn: true });
  const own = await prepare();
  // What the page shows belongs to the one who was logged in before.
  if (me() && me()?.user !== own.user) location.reload();
  else enter(own);
}

/** Learns what has changed about the user. */
export async function loadMe() {
  setMe(await call<Me>("GET", "/api/me"));
}

export async function logOut() {
  await forget();
  await call("POST", "/api/auth/logout");
  disconnect();
  location.reload();
}

function enter(user: Me) {
  setCsrfToken(user.csrf_token ?? null);
  setMe(user);
  remember(lastLogIn, JSON.stringify({ about: server(), user }));
  setLogInReason(undefined);
  renewed = undefined;
  renew();
}
