import { afterEach, beforeEach, expect, expectTypeOf, test, vi } from "vitest";
import { activate } from "../i18n";
import * as en from "../i18n/en";
import { api, configureApi } from "./client";
import type { EntryPage, Schemas } from "./types";

const fetch = vi.fn<typeof globalThis.fetch>();
const promptLogin = vi.fn(async () => {});

beforeEach(() => {
  activate("en", en.core);
  fetch.mockReset().mockImplementation(async () => Response.json({}));
  promptLogin.mockClear();
  vi.stubGlobal("fetch", fetch);
  configureApi({ hasSession: () => true, promptLogin, waitForJob: async (job) => `result of ${job.id}` });
});
afterEach(() => void vi.unstubAllGlobals());

test("parameters are encoded, and only a file path keeps its slashes", async () => {
  const params = { project: "a/b", path: "x y/#\uFFFDE4.txt" };
  await api.get("/api/projects/{project}/files/{path}", {
    params,
    query: { meta: true, at: undefined, v: "1 2" },
  });
  expect(fetch.mock.calls[0]![0]).toBe("/api/projects/a%2Fb/files/x%20y/%23%E4.txt?meta=true&v=1+2");
});

test("after a 401, the request is repeated once the user has logged in", async () => {
  fetch.mockResolvedValueOnce(new Response(null, { status: 401 }));
  await api.get("/api/me");
  expect(promptLogin).toHaveBeenCalledExactlyOnceWith("expired");
  expect(fetch).toHaveBeenCalledTimes(2);
});

test("a request with its own credentials throws the 401 instead", async () => {
  fetch.mockResolvedValueOnce(Response.json({ detail: "wrong password" }, { status: 401 }));
  const login = api.post("/api/auth/login", { body: { user: "ann", password: "x" }, skipLoginPrompt: true });
  await expect(login).rejects.toMatchObject({ status: 401, detail: "wrong password" });
  expect(promptLogin).not.toHaveBeenCalled();
});

test("a request that becomes a job returns the job's result", async () => {
  const headers = { "Preference-Applied": "respond-async" };
  fetch.mockResolvedValueOnce(Response.json({ id: "7" }, { status: 202, headers }));
  const request = { params: { project: "home" }, body: { deltas: [] } };
  expect(await api.post("/api/projects/{project}/changes", request)).toBe("result of 7");
});

/** Never called: `tsc` checks this function. */
export async function wrongRequestsDoNotCompile() {
  const params = { project: "home" };
  expectTypeOf(await api.get("/api/projects/{project}/entries", { params })).toEqualTypeOf<EntryPage>();
  expectTypeOf(
    await api.post("/api/projects/{project}/changes", { params, body: { deltas: [] } }),
  ).toEqualTypeOf<Schemas["FileResults"]>();

  const misspelledQuery = { limit: 1, cursr: "" };
  const misspelledBody = { name: "x", qouta: 1 };
  // @ts-expect-error: unknown path
  await api.get("/api/nothing");
  // @ts-expect-error: unsupported method
  await api.delete("/api/me");
  // @ts-expect-error: missing path parameter
  await api.get("/api/projects/{project}");
  // @ts-expect-error: wrong path parameter
  await api.get("/api/devices/{id}", { params });
  // @ts-expect-error: missing query
  await api.get("/api/search");
  // @ts-expect-error: unknown query parameter
  await api.get("/api/users", { query: misspelledQuery });
  // @ts-expect-error: wrong type of a query parameter
  await api.get("/api/users", { query: { limit: "1" } });
  // @ts-expect-error: the endpoint has no query
  await api.get("/api/me", { query: { limit: 1 } });
  // @ts-expect-error: missing body
  await api.post("/api/projects");
  // @ts-expect-error: unknown field in the body
  await api.post("/api/projects", { body: misspelledBody });
  // @ts-expect-error: the endpoint has no body
  await api.post("/api/auth/logout", { body: { all: true } });
}
