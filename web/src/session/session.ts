// Tracks who is logged in. If the session ends while the app is in use, the login page replaces everything on the
// screen, and pending requests continue after the login.

import { createSignal } from "solid-js";
import { basePath } from "../router";
import { api, setCsrfToken, type Problem } from "../api/client";
import { connect, disconnect } from "../api/events";
import { clearCache, clearCacheUnless, readCache, writeCache } from "../api/offline";
import type { Me, Server } from "../api/types";
import { loadProjects } from "../layout/projects";
import { tellOtherTabs } from "./tabs";

/** `undefined` while loading, and `null` if nobody is logged in. */
const [me, setMe] = createSignal<Me | null>();
const [server, setServer] = createSignal<Server>();
/** Why the user has to log in again: the session has ended, or is too old for a sensitive change. */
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
/** The login request that is in flight. It replaces the cookie, so other requests can fail in the meantime. */
let loginRequest: Promise<unknown> | undefined;

export function hasSession(): boolean {
  return Boolean(me());
}

/** Returns true if the user has to replace a generated password. After other logins, they may not know it. */
export function needsSetup(): boolean {
  return Boolean(me()?.has_initial_password) && sessionStorage.getItem(SETUP_KEY) === me()?.user;
}

/** Asks the user to log in again, and resolves after the login. Rejects with `error` if the user cancels. */
export async function promptLogin(reason: "expired" | "stale", error?: Error): Promise<void> {
  if (reason === "stale") setLoginReason((current) => current ?? reason);
  else if (loginRequest && loginReason() === "stale") await loginRequest.catch(clearPage);
  else if (loginReason() !== "expired") clearPage();

  pendingLogin ??= new Promise((resolve, reject) => {
    resolveLogin = resolve;
    rejectLogin = () => reject(error);
  });
  return pendingLogin;
}

/** Removes the user's files from the screen, and their names from the browser's storage. */
function clearPage() {
  setLoginReason("expired");
  document.title = "Larder";
  disconnect();
  void forgetBrowsing();
}

/** Finds out whether the session has ended, or whether another tab has replaced it. */
export async function checkSession() {
  if (!me() || loginRequest) return;
  try {
    const user = await api.get("/api/me", { skipLoginPrompt: true });
    if (user.user !== me()?.user || loginReason() === "expired") await finishLogin();
    else setCsrfToken(user.csrf_token ?? null);
  } catch (error) {
    if ((error as Problem).status === 401) void promptLogin("expired").catch(() => {});
  }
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
    if (about.user) return startSession(await loadInitialData());
    void forgetBrowsing();
    setMe(null);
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
  await awaitLogin(api.post("/api/auth/login", { body, skipLoginPrompt: true }));
  // Replacing the password would take another code.
  await finishLogin(code ? undefined : password);
}

export async function logInWithPasskey(signature: string) {
  await awaitLogin(api.post("/api/auth/login/passkey", { body: { signature }, skipLoginPrompt: true }));
  await finishLogin();
}

async function awaitLogin(request: Promise<unknown>) {
  loginRequest = request;
  try {
    await request;
  } finally {
    loginRequest = undefined;
  }
  tellOtherTabs("logged-in");
}

async function finishLogin(password?: string) {
  // The server tells its network URL only to clients that are logged in.
  const [user] = await Promise.all([loadInitialData(), api.get("/api/server").then(setServer)]);
  // A login in the middle of other work does not lead to the account setup.
  setFirstPassword(user.has_initial_password && !me() ? password : undefined);
  if (firstPassword()) sessionStorage.setItem(SETUP_KEY, user.user);

  // If a different user has logged in, reload, because the page still shows the previous user's data.
  if (!me() || me()?.user === user.user) return startSession(user);
  clearPage();
  location.reload();
}

/** Reloads the current user, for example after an account change. */
export async function loadMe() {
  setMe(await api.get("/api/me"));
}

/** Removes the listings, folder names and search terms that this browser remembers. */
export function forgetBrowsing(): Promise<void> {
  for (const key of ["views", "last-targets", "last-searches"]) localStorage.removeItem(key);
  return clearCache();
}

function startSession(user: Me) {
  setCsrfToken(user.csrf_token ?? null);
  setMe(user);
  writeCache(LAST_LOGIN_URL, JSON.stringify({ about: server(), user }));
  setLoginReason(undefined);
  pendingLogin = undefined;
  resolveLogin();
}
