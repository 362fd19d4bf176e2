// The client for the server's REST API. Paths, parameters, bodies and responses are checked against the
// OpenAPI document:
//
//     const page = await api.get("/api/projects/{project}/entries", { params: { project }, query: { path } });

import { basePath, isGuest } from "../router";
import type { CommonOptions, Method, Params, Path, Query, Requester } from "./endpoints";
import { checkConnection } from "./events";
import { isCacheable, readCache, setMissingListing, writeCache } from "./offline";
import { Problem } from "./problem";
import type { Schemas } from "./types";

export { Problem };

type Values = Record<string, unknown>;

interface Request extends CommonOptions {
  params?: Values;
  query?: Values;
  body?: unknown;
}

/** Callbacks into modules that import this client, and that the client therefore cannot import. */
export interface ApiHooks {
  hasSession: () => boolean;
  /** Resolves once the user has logged in again. Rejects with `error` if the user declines. */
  promptLogin: (reason: "expired" | "stale", error?: Error) => Promise<void>;
  /** Resolves with the result of a request that the server runs as a job. */
  waitForJob: (job: Schemas["JobState"]) => Promise<unknown>;
}

let hooks: ApiHooks;
let csrfToken = "";
let checkLink: (() => Promise<unknown>) | undefined;

/** Must be called before the first request. */
export function configureApi(apiHooks: ApiHooks) {
  hooks = apiHooks;
}

/** Sets the function that runs when a guest's request fails in a way that an ended link would explain. */
export function setLinkCheck(check: () => Promise<unknown>) {
  checkLink = check;
}

export function setCsrfToken(token: string | null) {
  csrfToken = token ?? "";
}

export function csrfHeaders(): Record<string, string> {
  return { "X-CSRF-Token": csrfToken };
}

function requester<M extends Method>(method: M): Requester<M> {
  const run = (path: string, request: Request = {}) => requestJson(method.toUpperCase(), path, request);
  return run as Requester<M>;
}

/**
 * Each method sends a request and returns the parsed response. If the session has expired, or is too old for
 * the request, it waits until the user has logged in again and then retries.
 *
 * Throws a `Problem` if the server rejects the request or is unreachable.
 */
export const api = {
  get: requester("get"),
  post: requester("post"),
  put: requester("put"),
  patch: requester("patch"),
  delete: requester("delete"),
};

export type Api = typeof api;

/** Returns the URL of an endpoint, for requests that `api` does not send: links, sockets and binary bodies. */
export function apiUrl<P extends Path<"get" | "put">>(
  path: P,
  params: NonNullable<Params<"get" | "put", P>>,
): string {
  return buildUrl(path, { params });
}

const FILE_PATH = "/api/projects/{project}/files/{path}";
type FileQuery = Query<"get", typeof FILE_PATH>;

/** The counterparts of the members' endpoints for guests, whose `project` is the token of their link. */
const GUEST_PATHS: Record<string, string> = {
  [FILE_PATH]: "/s/{project}/{path}",
  "/api/projects/{project}/entries": "/api/guest/{project}/entries",
};

/** Returns the URL of a file's content. */
export function contentUrl(project: string, path: string, query?: FileQuery): string {
  return buildUrl(FILE_PATH, { params: { project, path }, query });
}

/** Makes a share link report errors with their codes, as the rest of the API does. */
const ACCEPT_CONTENT = "*/*, application/problem+json";

/** Downloads a file's content. Handles errors like `api`. */
export async function fetchContent(project: string, path: string, query?: FileQuery): Promise<Uint8Array> {
  const url = contentUrl(project, path, query);
  const response = await send("GET", url, { headers: { Accept: ACCEPT_CONTENT } });
  try {
    return new Uint8Array(await response.arrayBuffer());
  } catch {
    // A response that is cut off does not say why.
    await checkContent(url);
    throw Problem.from(503);
  }
}

/**
 * Throws a `Problem` if the server cannot send the first or the last byte at a non-empty file's `contentUrl`.
 * Videos, PDFs and archives cannot be opened without both ends.
 */
export async function checkContent(url: string): Promise<void> {
  for (const range of ["bytes=0-0", "bytes=-1"])
    await send("GET", url, { headers: { Accept: ACCEPT_CONTENT, Range: range } });
}

async function requestJson(method: string, path: string, request: Request): Promise<unknown> {
  const url = buildUrl(path, request);
  if (method === "GET" && isCacheable(path) && !isGuest())
    return JSON.parse(await getWithCache(url, request));
  const response = await send(method, url, request);
  const text = await response.text();
  const result = text ? JSON.parse(text) : undefined;
  const isJob = response.headers.has("Preference-Applied");
  return isJob ? hooks.waitForJob(result) : result;
}

/** Falls back to the last response for the same URL if the server is unreachable. */
async function getWithCache(url: string, request: Request): Promise<string> {
  try {
    const text = await (await send("GET", url, request)).text();
    writeCache(url, text);
    return text;
  } catch (error) {
    const { status, code } = error as Problem;
    // A 404 without a code comes from a proxy.
    if (status === 404 && code !== "internal") setMissingListing({ url });
    const cached = status === 0 && (await readCache(url));
    if (!cached) throw error;
    return cached;
  }
}

async function send(method: string, url: string, request: Request): Promise<Response> {
  const headers: Record<string, string> = {
    Accept: "application/json",
    // Also sent with GET. Over plain HTTP, this header is the server's only sign that a request comes from
    // the app, so that a 401 must not open the browser's password dialog.
    ...csrfHeaders(),
    ...request.headers,
  };
  if (method === "POST") headers.Prefer = "respond-async";
  if (request.body !== undefined) headers["Content-Type"] = "application/json";
  const response = await fetch(url, {
    method,
    headers,
    signal: request.signal,
    credentials: request.credentials,
    body: JSON.stringify(request.body),
  }).catch((error: Error) => {
    if (error.name === "AbortError") throw error;
    void checkConnection();
    throw Problem.from(0);
  });
  if (response.status === 401 && hooks.hasSession() && !request.skipLoginPrompt) {
    await hooks.promptLogin("expired");
    return send(method, url, request);
  }
  if ([401, 403, 404].includes(response.status) && !request.skipLoginPrompt)
    await checkLink?.().catch(() => {});
  if (!response.ok) {
    const problem = await readProblem(response);
    if (problem.code !== "recent-login-required") throw problem;
    await hooks.promptLogin("stale", problem);
    return send(method, url, request);
  }
  return response;
}

function buildUrl(template: string, { params, query = {} }: Request): string {
  if (isGuest()) template = GUEST_PATHS[template] ?? template;
  const path = template.replace(/{(\w+)}/g, (_, name: string) => {
    const value = String(params![name]);
    // A file path is the only parameter that can span several URL segments.
    return name === "path" ? value.split("/").map(encodeSegment).join("/") : encodeSegment(value);
  });
  const defined = Object.entries(query).filter(([, value]) => value !== undefined);
  const search = new URLSearchParams(defined.map(([name, value]) => [name, String(value)])).toString();
  return basePath + path + (search && "?" + search);
}

/** In JSON, the API writes a byte that is not UTF-8 as U+FFFD and two hex digits. URLs carry the byte itself. */
export function encodeSegment(name: string): string {
  return encodeURIComponent(name).replace(/%EF%BF%BD(?=[89A-F][\dA-F])/g, "%");
}

async function readProblem(response: Response): Promise<Problem> {
  const body = await response.json().catch(() => ({}));
  const requestId = response.headers.get("x-request-id") ?? undefined;
  const problem = Problem.from(response.status, body, requestId);

  // Source: RFC 9110 § 10.2.3. The server always sends seconds, never a date.
  const seconds = Number(response.headers.get("retry-after"));
  if (response.status === 503 && seconds > 0) problem.retryAfterMs = seconds * 1000;
  return problem;
}
