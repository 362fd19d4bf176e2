// What uses the files of the user without a password: devices and app passwords.

import { createSignal } from "solid-js";
import { base } from "../address";
import { call } from "../api/call";
import type { Device, Page, Schemas, Token } from "../api/types";
import { me } from "../session/session";

const [tokens, setTokens] = createSignal<Token[]>();
export { tokens };

/** The address of this server, for other programs. */
export const serverAddress = location.origin + base;

export async function loadTokens() {
  const query = { user: me()!.user, limit: 1000 };
  setTokens((await call<Page<Token>>("GET", "/api/tokens", { query })).items);
}

/** Returns the devices of the user, and asks them for their state, which later calls return. */
export async function loadDevices(): Promise<Device[]> {
  const query = { user: me()!.user, limit: 1000 };
  return (await call<Page<Device>>("GET", "/api/devices", { query })).items;
}

/** Lets a device do something. Its state shows the result. */
export async function order(device: string, body: Schemas["NewOrder"]) {
  await call("POST", `/api/devices/${device}/orders`, { body });
}

export async function renameToken(token: Token, name: string) {
  await call("PATCH", `/api/tokens/${token.id}`, { body: { name } });
  await loadTokens();
}

/** Ends the access of a device or of an app password. */
export async function removeToken(token: Token) {
  await call("DELETE", `/api/tokens/${token.id}`);
  await loadTokens();
}

/** Makes an app password, and returns it. Nothing shows it again. */
export async function makePassword(name: string): Promise<string> {
  const made = await call<Token & { token: string }>("POST", "/api/tokens", {
    body: { name, scopes: "write" },
  });
  await loadTokens();
  return made.token;
}
