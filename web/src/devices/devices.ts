// Devices and app passwords, which access the user's files with a token instead of the password.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Device, Schemas, Token } from "../api/types";
import { me } from "../session/session";

const [tokens, setTokens] = createSignal<Token[]>();
export { tokens };

export async function loadTokens() {
  const query = { user: me()!.user, limit: 1000 };
  setTokens((await api.get("/api/tokens", { query })).items);
}

/**
 * Returns the user's devices. The request also makes the server ask the devices for their state, which later
 * calls return.
 */
export async function loadDevices(): Promise<Device[]> {
  const query = { user: me()!.user, limit: 1000 };
  return (await api.get("/api/devices", { query })).items;
}

/** Sends a command to a device. The result shows up in the device's state. */
export async function sendDeviceCommand(device: string, body: Schemas["DeviceCommand"]) {
  await api.post("/api/devices/{id}/commands", { params: { id: device }, body });
}

export async function renameToken(token: Token, name: string) {
  await api.patch("/api/tokens/{id}", { params: { id: token.id }, body: { name } });
  await loadTokens();
}

/** Revokes a device or an app password. */
export async function removeToken(token: Token, keepsLinks: boolean) {
  await api.delete("/api/tokens/{id}", { params: { id: token.id }, query: { keep_links: keepsLinks } });
  await loadTokens();
}

/** Creates an app password and returns it. It cannot be retrieved later. */
export async function createAppPassword(name: string): Promise<string> {
  const created = await api.post("/api/tokens", { body: { name, scopes: "write" } });
  await loadTokens();
  return created.token;
}
