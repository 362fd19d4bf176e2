// The server's endpoints for rooms. The room logic receives this object as a dependency.

import { basePath } from "../router";
import { api, apiUrl, csrfHeaders } from "../api/client";
import type { Schemas } from "../api/types";
import { withBytes } from "./content";
import type { Code } from "./keys";
import type { PartRequest, Transfer } from "./messages";

/** Identifies a room, and a participant in it. */
interface Auth {
  code: Code;
  token: string;
}

const TRANSFER = "/api/rooms/{room_id}/file-transfer/{transfer_id}";

export type RoomApi = typeof roomApi;

export const roomApi = {
  async create(code: Code, proof: string) {
    await api.post("/api/rooms", { body: { room_id: code.room, proof } });
  },
  join(code: Code, body: Schemas["RoomJoin"], token?: string) {
    const headers = token ? tokenHeader(token) : {};
    const params = { room_id: code.room };
    return api.post("/api/rooms/{room_id}/join", { params, body, headers, skipLoginPrompt: true });
  },
  close: ({ code, token }: Auth) =>
    api.delete("/api/rooms/{room_id}", { params: { room_id: code.room }, headers: tokenHeader(token) }),
  openSocket(code: Code) {
    const url = apiUrl("/api/rooms/{room_id}/ws", { room_id: code.room });
    return new WebSocket(location.origin.replace(/^http/, "ws") + url);
  },

  async offer({ code, token }: Auth, body: Schemas["RoomOffer"]) {
    const request = {
      params: { room_id: code.room },
      body,
      headers: tokenHeader(token),
      skipLoginPrompt: true,
    };
    return (await api.post("/api/rooms/{room_id}/file-transfer/offer", request)) as Transfer;
  },
  async accept(auth: Auth, id: string, body: Schemas["RoomAccept"]) {
    return (await api.post(`${TRANSFER}/accept`, { ...transferOptions(auth, id), body })) as Transfer;
  },
  async listFiles(auth: Auth, id: string) {
    return (await api.get(`${TRANSFER}/files`, transferOptions(auth, id))).files;
  },
  report: (auth: Auth, id: string, body: Schemas["RoomReport"]) =>
    api.post(`${TRANSFER}/progress`, { ...transferOptions(auth, id), body }),
  reject: (auth: Auth, id: string) =>
    api.post(`${TRANSFER}/reject`, { ...transferOptions(auth, id), body: {} }),
  pause: (auth: Auth, id: string) => api.post(`${TRANSFER}/pause`, transferOptions(auth, id)),
  resume: (auth: Auth, id: string) => api.post(`${TRANSFER}/resume`, transferOptions(auth, id)),
  cancel: (auth: Auth, id: string) => api.delete(TRANSFER, transferOptions(auth, id)),

  /** Returns the HTTP status, which is 503 after a network error. Throws if the part is unreadable. */
  async uploadPart({ code, token }: Auth, { transfer_id, first_chunk }: PartRequest, part: Blob) {
    const url = apiUrl(`${TRANSFER}/chunks/{first}`, { room_id: code.room, transfer_id, first: first_chunk });
    const headers = { ...csrfHeaders(), ...tokenHeader(token), ...(await digestHeader(part)) };
    // The browser streams a blob from disk, so the body does not pass through the page's memory.
    return fetch(url, { method: "PUT", headers, body: part }).then(
      (response) => response.status,
      // A modified file looks like a network error. Reading the part throws the real cause.
      () => withBytes(part, () => 503),
    );
  },
  /** Requests the content of an accepted transfer from the relay, starting at `offset`. */
  fetchContent(transfer: Transfer, offset: number, signal: AbortSignal) {
    const headers = { Range: `bytes=${offset}-` };
    return fetch(basePath + transfer.content_url, { headers, signal, cache: "no-store" });
  },
  /** Starts a regular download of an accepted transfer. Several files arrive as a zip archive. */
  download(transfer: Transfer) {
    const link = document.createElement("a");
    // The server supplies the file name.
    link.download = "";
    link.href = basePath + transfer.content_url + (transfer.file_count > 0 ? "?as=zip" : "");
    link.click();
  },
};

function tokenHeader(token: string): Record<string, string> {
  return { "Larder-Room": token };
}

function transferOptions({ code, token }: Auth, transfer_id: string) {
  return { params: { room_id: code.room, transfer_id }, headers: tokenHeader(token), skipLoginPrompt: true };
}

/** Browsers provide SHA-256 only in secure contexts. Source: RFC 9530. */
async function digestHeader(part: Blob): Promise<Record<string, string>> {
  if (!isSecureContext) return {};
  const digest = await withBytes(part, (bytes) => crypto.subtle.digest("SHA-256", bytes));
  return { "Content-Digest": `sha-256=:${btoa(String.fromCharCode(...new Uint8Array(digest)))}:` };
}
