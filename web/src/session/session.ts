// Tracks who is logged in. If the session expires while the app is in use, a login dialog covers the page, and
// pending requests continue after the login.

import { createSignal } from "solid-js";
import { basePath } from "../router";
import { api, setCsrfToken, type Problem } from "../api/client";
import { connect, disconnect } from "../api/events";
import { clearCache, clearCacheUnless, readCache, writeCache } from "../api/offline";
import type { Me, Server } from "../api/types";
import { loadProjects } from "../layout/projects";

/** `undefined` while loading, and `null` if nobody is logged in. */
const [me, setMe] = createSignal<Me | null>();
const [server, setServer] = createSignal<Server>();
/** Why the login dialog is open: the session has expired, or is too old for a sensitive change. */
const [loginReason, setLoginReason] = createSignal<"expired" | "stale">();
/** The generated password that the user has just typed. It is kept only until it has been replaced. */
const [firstPassword, setFirstPassword] = createSignal<string>();
export { firstPassword, loginReason, me, server };

/** The offline cache stores the last user under this URL, so that the app can start without a connection. */
const LAST_LOGIN_URL = `${basePath}/api/me`;
/** Names the user who has logged in with a generated password in this tab. */
const SETUP_KEY = "setup";

let pendingLogin: Promise<void> | undefined;
let resolveLogin = () => {};
let rejectLogin = () => {};

export function hasSession(): boolean {
  return Boolean(me());
}

/** Returns true if the user has to replace a generated password. After other logins, they may not know it. */
export function needsSetup(): boolean {
  return Boolean(me()?.has_initial_password) && sessionStorage.getItem(SETUP_KEY) === me()?.user;
}

/** Opens the login dialog, and resolves after the login. Rejects with `error` if the user cancels. */
export function promptLogin(reason: "expired" | "stale", error?: Error): Promise<void> {
  setLoginReason(reason);
  if (reason === "expired") void clearCache();
  pendingLogin ??= new Promise((resolve, reject) => {
    resolveLogin = resolve;
    rejectLogin = () => reject(error);
  });
  return pendingLogin;
}

/** Closes the login dialog, and fails the requests that were waiting for it. */
export function cancelLogin() {
  setLoginReason(undefined);
  pendingLogin = undefined;
  rejectLogin();
}

/** Loads the server description and the current user. Uses the offline cache if the server is unreachable. */
export async function loadSession() {
  try {
    const about = setServer(await api.get("/api/server"));
    clearCacheUnless(LAST_LOGIN_URL, (last) => JSON.parse(last).user.user === about.user);
    if (about.user) startSession(await loadInitialData());
    else setMe(null);
  } catch (error) {
    const last: { about: Server; user: Me } | null = JSON.parse((await readCache(LAST_LOGIN_URL)) ?? "null");
    if (!last || (error as Problem).status !== 0) throw error;
    setServer(last.about);
    void connect();
    startSession(last.user);
  }
}

/**
 * Loads what the first page needs: the projects, which determine the user's permissions, and the event socket,
 * so that no change is missed. If loading the projects fails, the page requests them again.
 */
async function loadInitialData(): Promise<Me> {
  const [user] = await Promise.all([api.get("/api/me"), loadProjects().catch(() => {}), connect()]);
  return user;
}

/** Throws a `Problem` if the name, password or code is wrong. */
export async function logIn(user: string, password: string, code?: string) {
  const body = { user, password, code: code || undefined };
  await api.post("/api/auth/login", { body, skipLoginPrompt: true });
  // Replacing the password would take another code.
  await finishLogin(code ? undefined : password);
}

export async function logInWithPasskey(signature: string) {
  await api.post("/api/auth/login/passkey", { body: { signature }, skipLoginPrompt: true });
  await finishLogin();
}

async function finishLogin(password?: string) {
  // The server tells its network URL only to clients that are logged in.
  const [user] = await Promise.all([loadInitialData(), api.get("/api/server").then(setServer)]);
  // A login in the middle of other work does not lead to the account setup.
  setFirstPassword(user.has_initial_password && !me() ? password : undefined);
  if (firstPassword()) sessionStorage.setItem(SETUP_KEY, user.user);

  // If a different user has logged in, reload, because the page still shows the previous user's data.
  if (me() && me()?.user !== user.user) location.reload();
  else startSession(user);
}

/** Reloads the current user, for example after an account change. */
export async function loadMe() {
  setMe(await api.get("/api/me"));
}

/** Removes the folder names and search terms that this browser remembers. */
export function forgetBrowsing() {
  for (const key of ["views", "last-targets", "last-searches"]) localStorage.removeItem(key);
}

export async function logOut() {
  forgetBrowsing();
  await clearCache();
  await api.post("/api/auth/logout");
  disconnect();
  location.reload();
}

function startSession(user: Me) {
  setCsrfToken(user.csrf_token ?? null);
  setMe(user);
  writeCache(LAST_LOGIN_URL, JSON.stringify({ about: server(), user }));
  setLoginReason(undefined);
  pendingLogin = undefined;
  resolveLogin();
}
