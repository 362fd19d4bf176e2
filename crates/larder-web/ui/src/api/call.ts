// Calls the REST API of the server. This is the only place that sends requests, apart from uploads.

import { base } from "../address";
import { hasSession, newSession } from "../session/session";
import { checkConnection } from "./events";
import { isRemembered, recall, remember } from "./offline";

export interface Request {
  query?: Record<string, string | number | boolean | undefined>;
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** The media type of the answer, unless it is JSON. */
  accept?: string;
  /** True for a log-in, and in a room: if the server refuses it, there is no session to wait for. */
  isLogIn?: boolean;
}

/** Why the server refused a request. `message` and `hint` are for people. */
export class Problem extends Error {
  constructor(
    readonly status: number,
    readonly kind: string,
    message: string,
    readonly hint?: string,
    /** Finds the request in the log of the server. */
    readonly requestId?: string,
  ) {
    super(message);
  }
}

let csrfToken = "";

/** Remembers the token that shows the server that changes come from its own page. */
export function setCsrfToken(token: string | null) {
  csrfToken = token ?? "";
}

/** Returns the headers that a change needs. */
export function changeHeaders(): Record<string, string> {
  return { "X-CSRF-Token": csrfToken };
}

/**
 * Calls the server, and returns its answer. If the session has ended, or is too old for the change, this
 * waits until the user has logged in again, and repeats the request.
 *
 * Throws a `Problem` if the server refuses, and one with status 0 if it cannot be reached.
 */
export async function call<Answer>(method: string, path: string, request: Request = {}): Promise<Answer> {
  if (method === "GET" && isRemembered(path)) return JSON.parse(await readOrRecall(path, request));
  const response = await send(method, path, request);
  const text = await response.text();
  const answer = text ? JSON.parse(text) : undefined;
  const isJob = response.headers.has("Preference-Applied");
  return isJob ? (await import("./jobs")).answerOf(answer) : answer;
}

/** Returns the content of a file, like `call`. */
export async function bytesOf(project: string, path: string, query?: Request["query"]): Promise<Uint8Array> {
  const address = ofProject(project, "files", ...path.split("/"));
  return new Uint8Array(await (await send("GET", address, { query, accept: "*/*" })).arrayBuffer());
}

/** Without a connection, returns the last answer to the same request. */
async function readOrRecall(path: string, request: Request): Promise<string> {
  const address = base + path + queryText(request.query);
  try {
    const text = await (await send("GET", path, request)).text();
    remember(address, text);
    return text;
  } catch (error) {
    const last = (error as Problem).status === 0 && (await recall(address));
    if (!last) throw error;
    return last;
  }
}

async function send(method: string, path: string, request: Request): Promise<Response> {
  const headers: Record<string, string> = {
    Accept: request.accept ?? "application/json",
    // Over plain HTTP, only this shows the server that a page asks, which needs no window for a password.
    ...changeHeaders(),
    ...request.headers,
  };
  if (method === "POST") headers.Prefer = "respond-async";
  if (request.body !== undefined) headers["Content-Type"] = "application/json";
  const response = await fetch(base + path + queryText(request.query), {
    method,
    headers,
    signal: request.signal,
    body: request.body === undefined ? undefined : JSON.stringify(request.body),
  }).catch((error: Error) => {
    if (error.name === "AbortError") throw error;
    void checkConnection();
    throw new Problem(0, "unavailable", error.message);
  });
  if (response.status === 401 && hasSession() && !request.isLogIn) {
    await newSession("ended");
    return send(method, path, request);
  }
  if (!response.ok) {
    const why = await problem(response);
    if (!needsNewLogIn(why)) throw why;
    await newSession("old", why);
    return send(method, path, request);
  }
  return response;
}

/** Returns the path of an endpoint of a project. */
export function ofProject(project: string, ...steps: string[]): string {
  return "/api/projects/" + [project, ...steps].map(encoded).join("/");
}

/** Returns the address of the content of a file. */
export function contentAddress(project: string, path: string, query: Request["query"] = {}): string {
  return base + ofProject(project, "files", ...path.split("/")) + queryText(query);
}

/** Encodes a name. In one that is not UTF-8, the API marks bytes; an address has the bytes themselves. */
function encoded(name: string): string {
  return encodeURIComponent(name).replace(/%EF%BF%BD(?=[89A-F][\dA-F])/g, "%");
}

function queryText(query: Request["query"] = {}): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  // `+` means a space in forms only.
  return text && "?" + text.replaceAll("+", "%20");
}

/** Changes of accounts and passwords need a log-in of the last minutes. */
function needsNewLogIn(why: Problem): boolean {
  return why.status === 403 && /\blog-in of the last\b/.test(why.message);
}

async function problem(response: Response): Promise<Problem> {
  const said = await response.json().catch(() => ({}));
  const id = response.headers.get("x-request-id") ?? undefined;
  const what = said.what ?? response.statusText;
  return new Problem(response.status, said.kind ?? "internal", what, said.hint, id);
}
