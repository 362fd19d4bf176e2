import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { Problem } from "../api/client";
import type { Entry } from "../api/types";
import type { Found, KnownFolders } from "./folders";
import type { InterruptedBatch } from "./interrupted";
import { createUploadQueue, type UploadQueueDeps } from "./queue";
import { createRetry } from "./retry";
import type { Upload } from "./tus";

const TARGET = { project: "home", path: "", name: "Home" };
const MODIFIED = Date.UTC(2020, 0, 1);
const TINY = 100;
const SMALL = 100_000;
const LARGE = 20_000_000;

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const advance = (milliseconds = 0) => vi.advanceTimersByTimeAsync(milliseconds);
const problem = (status: number, code: Problem["code"] = "internal") =>
  new Problem(status, code, `${status}`);

/** Returns a file that claims to have `size` bytes. Its real content is its name. */
function file(name: string, size = SMALL): File {
  const content = new TextEncoder().encode(name);
  const slice = () => ({ arrayBuffer: async () => content.buffer });
  return { name, size, type: "", lastModified: MODIFIED, webkitRelativePath: "", slice } as unknown as File;
}

const files = (names: string, size = SMALL) => names.split(" ").map((name) => file(name, size));

function entry(fields: Partial<Entry> = {}): Entry {
  return {
    type: "file",
    size: SMALL,
    modified_at: new Date(MODIFIED).toISOString(),
    version: 7,
    ...fields,
  } as Entry;
}

function fileHandle(name: string, permission = "granted") {
  const handle = {
    kind: "file",
    name,
    getFile: async () => file(name),
    requestPermission: async () => permission,
  };
  return handle as unknown as FileSystemHandle;
}

function folderHandle(name: string, children: FileSystemHandle[]) {
  return { kind: "directory", name, values: () => children } as unknown as FileSystemHandle;
}

interface Request {
  uploads: Upload[];
  resolve: (added: boolean[]) => void;
  reject: (error: unknown) => void;
  onProgress?: (bytes: number) => void;
}

/** Creates a queue whose uploads stay open until the test finishes them. Requests are named by their paths. */
function setUp({ onServer = {} as Record<string, Entry>, interrupted = [] as InterruptedBatch[] } = {}) {
  const open = new Map<string, Request>();
  const saved = new Map(interrupted.map((batch) => [batch.id, batch]));
  const ensureSession = vi.fn(async () => {});

  function start(uploads: Upload[], signal: AbortSignal, onProgress?: Request["onProgress"]) {
    const name = uploads.map((upload) => upload.path).join("+");
    return new Promise<boolean[]>((resolve, reject) => {
      open.set(name, { uploads, resolve, reject, onProgress });
      signal.addEventListener("abort", () => reject(signal.reason));
    }).finally(() => open.delete(name));
  }

  const lookup = vi.fn(async (paths: string[]) => paths.map((path): Found => onServer[path] ?? null));
  const createFolders = vi.fn(async () => {});
  const deps = {
    lookup,
    createFolders,
    trackFolders: vi.fn((_: unknown, known: KnownFolders) => ({ known, lookup, create: createFolders })),
    upload: vi.fn<UploadQueueDeps["upload"]>(async (upload, signal, onProgress) => {
      await start([upload], signal, onProgress);
    }),
    uploadBundle: start,
    retry: createRetry(ensureSession),
    store: {
      save: async (batch: InterruptedBatch) => saved.set(batch.id, batch),
      remove: async (id: string) => saved.delete(id),
      listInterrupted: async () => interrupted,
    },
    onUploaded: vi.fn(),
    onError: vi.fn(),
  };
  const queue = createUploadQueue(deps);
  return {
    queue,
    deps,
    saved,
    onServer,
    ensureSession,
    request: (name: string) => open.get(name)!,
    inFlight: () => [...open.keys()],
    async add(added: File[], target = TARGET) {
      await queue.add({ files: added, entries: [], handles: [] }, target);
      await advance();
    },
    async finish(name: string, added?: boolean[]) {
      const request = open.get(name)!;
      request.resolve(added ?? request.uploads.map(() => true));
      await advance();
    },
    async fail(name: string, error: Error) {
      open.get(name)!.reject(error);
      await advance();
    },
    /** Returns the progress after its next update. */
    async progress() {
      await advance(200);
      return queue.progress();
    },
  };
}

test("a stalled upload has no speed and no remaining time", async () => {
  const { add, progress, request } = setUp();
  await add(files("big", LARGE));
  await advance(3000);
  request("big").onProgress!(SMALL);
  expect((await progress()).speed).toBeGreaterThan(0);
  await advance(5000);
  expect(await progress()).toMatchObject({ speed: undefined, secondsLeft: undefined });
});

describe("scheduling", () => {
  test("files start in the order in which they were added, five at a time", async () => {
    const { add, finish, inFlight } = setUp();
    await add(files("a b c d e f g"));
    expect(inFlight()).toEqual(["a", "b", "c", "d", "e"]);
    await finish("c");
    expect(inFlight()).toEqual(["a", "b", "d", "e", "f"]);
  });

  test("one large file runs at a time, and leaves two connections for small files", async () => {
    const { add, finish, inFlight } = setUp();
    await add([...files("big1 big2", LARGE), ...files("a b c")]);
    expect(inFlight()).toEqual(["big1", "a", "b"]);
    await finish("big1");
    expect(inFlight()).toEqual(["a", "b", "big2"]);
  });

  test("small files do not starve a large file that is waiting for connections", async () => {
    const { add, finish, inFlight } = setUp();
    await add(files("a b c d e f"));
    await add([file("big", LARGE)]);
    await finish("a");
    await finish("b");
    expect(inFlight()).toEqual(["c", "d", "e"]);
    await finish("c");
    expect(inFlight()).toEqual(["d", "e", "big"]);
  });

  test("tiny files share requests of at most 32 files, within one project", async () => {
    const { queue, add, inFlight, request } = setUp();
    queue.pause();
    await add(Array.from({ length: 40 }, (_, index) => file(`${index}`, TINY)));
    await add(files("x y", TINY), { ...TARGET, project: "work" });
    queue.resume();
    expect(inFlight().map((name) => request(name).uploads.length)).toEqual([32, 8, 2]);
  });

  test("a file that fails in a bundle is sent again in its own request", async () => {
    const { queue, add, finish, inFlight } = setUp();
    queue.pause();
    await add(files("a b c", TINY));
    queue.resume();
    await finish("a+b+c", [false, true, false]);
    expect(inFlight().sort()).toEqual(["a", "c"]);
  });

  test("folders keep their structure, and empty folders are created", async () => {
    const { queue, deps, inFlight } = setUp();
    const handles = [folderHandle("trip", [fileHandle("a"), folderHandle("empty", [])])];
    await queue.add({ files: [], entries: [], handles }, { ...TARGET, path: "photos" });
    await advance();
    expect(inFlight()).toEqual(["photos/trip/a"]);
    expect(deps.createFolders).toHaveBeenCalledExactlyOnceWith(["photos/trip/empty"]);
  });

  test("the queued files of a folder that is gone are rejected without being sent", async () => {
    const { queue, deps, add, fail, inFlight } = setUp();
    const gone = problem(404, "not-found");
    await add(files("a b c", LARGE));
    deps.lookup.mockResolvedValueOnce([gone]);
    await fail("a", problem(404, "not-found"));
    expect(deps.upload).toHaveBeenCalledOnce();
    expect(queue.rejected().map(({ error }) => error === gone)).toEqual([true, true, true]);

    await queue.retryRejected();
    await advance();
    expect(inFlight()).toEqual(["a"]);
  });

  test("progress counts bytes and files, and is cleared two seconds after the last file", async () => {
    const { queue, deps, add, finish, request, progress } = setUp();
    await add(files("a b"));
    await finish("a");
    request("b").onProgress!(500);
    expect(await progress()).toMatchObject({
      files: 2,
      done: 1,
      isDone: false,
      active: [{ path: "b", sentBytes: 500 }],
    });
    await finish("b");
    expect(await progress()).toMatchObject({ added: 2, fraction: 1, isDone: true });
    expect(deps.onUploaded).toHaveBeenCalledTimes(2);
    await advance(2000);
    expect(queue.progress().files).toBe(0);
  });
});

describe("pausing", () => {
  test("a pause aborts all requests, and resuming sends each unfinished file", async () => {
    const { queue, add, finish, inFlight, progress } = setUp();
    await add(files("a b c"));
    await finish("a");
    queue.pause();
    await add([file("d")]);
    await advance(60_000);
    expect(inFlight()).toEqual([]);
    expect(queue.isSending()).toBe(false);
    expect(queue.rejected()).toEqual([]);
    queue.resume();
    expect(inFlight().sort()).toEqual(["b", "c", "d"]);
    expect(await progress()).toMatchObject({ files: 4, bytes: 4 * SMALL });
  });

  test("a paused bundle resumes as a bundle", async () => {
    const { queue, add, inFlight } = setUp();
    queue.pause();
    await add(files("a b c", TINY));
    queue.resume();
    queue.pause();
    await advance();
    queue.resume();
    expect(inFlight().map((name) => name.split("+").sort())).toEqual([["a", "b", "c"]]);
  });

  test("a pause also stops a file that is waiting for a retry", async () => {
    const { queue, deps, add, fail } = setUp();
    await add([file("a")]);
    await fail("a", problem(503));
    queue.pause();
    await advance(60_000);
    expect(deps.upload).toHaveBeenCalledTimes(1);
  });
});

describe("retries", () => {
  test.each([0, 423, 429, 500, 502, 503, 504, 524])(
    "status %i is retried with a backoff of up to 10 s",
    async (status) => {
      const { queue, add, fail, inFlight } = setUp();
      await add([file("a")]);
      for (const delay of [500, 1000, 2000, 4000, 8000, 10_000, 10_000]) {
        await fail("a", problem(status));
        await advance(delay - 1);
        expect(inFlight()).toEqual([]);
        await advance(1);
        expect(inFlight()).toEqual(["a"]);
      }
      expect(queue.rejected()).toEqual([]);
    },
  );

  test("a 401 is retried once, after the user has logged in", async () => {
    const { queue, add, fail, inFlight, ensureSession } = setUp();
    let logIn = () => {};
    ensureSession.mockReturnValueOnce(new Promise((resolve) => (logIn = resolve)));
    await add([file("a")]);
    await fail("a", problem(401));
    await advance(60_000);
    expect(inFlight()).toEqual([]);
    logIn();
    await advance();
    await fail("a", problem(401));
    expect(queue.rejected()).toMatchObject([{ path: "a" }]);
  });

  test("lookups are retried, too", async () => {
    const { deps, add, inFlight } = setUp();
    deps.lookup.mockRejectedValueOnce(problem(0));
    await Promise.all([add([file("a")]), advance(500)]);
    expect(inFlight()).toEqual(["a"]);
  });
});

describe("existing files", () => {
  test("a file with the same size and time, or with the same hash, is skipped without a prompt", async () => {
    const hash = bytesToHex(blake3(new TextEncoder().encode("b")));
    const onServer = { a: entry(), b: entry({ modified_at: "2001-01-01T00:00:00Z", hash }) };
    const { queue, deps, add, progress } = setUp({ onServer });
    await add(files("a b"));
    expect(queue.prompts()).toEqual([]);
    expect(deps.upload).not.toHaveBeenCalled();
    expect(await progress()).toMatchObject({ identical: 2, added: 0, isDone: true });
  });

  test("a file with the same size and time, but another hash, is a conflict", async () => {
    const { queue, add } = setUp({ onServer: { a: entry({ hash: "00" }) } });
    await add(files("a"));
    expect(queue.prompts()).toMatchObject([{ conflicts: [{ path: "a" }] }]);
  });

  test("a target that keeps both files never replaces one", async () => {
    const { queue, inFlight } = setUp({ onServer: { "a.jpg": entry({ size: 1 }) } });
    await queue.add({ files: files("a.jpg"), entries: [], handles: [] }, { ...TARGET, keepsBoth: true });
    await advance();
    expect(queue.prompts()).toEqual([]);
    expect(inFlight()).toEqual(["a (2).jpg"]);
  });

  test("new files start while one prompt covers all conflicts", async () => {
    const onServer = {
      a: entry({ size: 1 }),
      b: entry({ modified_at: "2001-01-01T00:00:00Z", hash: "00" }),
      c: entry(),
    };
    const { queue, add, inFlight } = setUp({ onServer });
    await add(files("a b c d"));
    expect(inFlight()).toEqual(["d"]);
    expect(queue.prompts()).toMatchObject([{ conflicts: [{ path: "a" }, { path: "b" }], identical: 1 }]);
  });

  test("each conflict can be replaced, kept under a free name, or skipped", async () => {
    const other = entry({ size: 1 });
    const onServer = { "a.txt": other, "b.txt": other, "b (2).txt": other, "c.txt": other };
    const { queue, add, inFlight, request, progress } = setUp({ onServer });
    await add(files("a.txt b.txt c.txt"));
    queue
      .prompts()[0]!
      .resolve(({ path }) => (path === "a.txt" ? "replace" : path === "b.txt" ? "keep_both" : "skip"));
    expect(await progress()).toMatchObject({ files: 3, done: 1 });
    expect(queue.prompts()).toEqual([]);
    expect(inFlight().map((name) => request(name).uploads[0])).toMatchObject([
      { path: "a.txt", replaces: 7 },
      { path: "b (3).txt", replaces: 0 },
    ]);
  });

  test("a file never replaces a folder", async () => {
    const { queue, add, inFlight } = setUp({ onServer: { a: entry({ type: "folder" }) } });
    await add([file("a")]);
    queue.prompts()[0]!.resolve(() => "replace");
    await advance();
    expect(inFlight()).toEqual(["a (2)"]);
  });

  test("keeping both does not duplicate a copy from an earlier attempt", async () => {
    const { queue, add, progress } = setUp({ onServer: { a: entry({ size: 1 }), "a (2)": entry() } });
    await add([file("a")]);
    queue.prompts()[0]!.resolve(() => "keep_both");
    expect(await progress()).toMatchObject({ added: 0, isDone: true });
  });

  test("a conflict during the upload prompts only if the server's file differs", async () => {
    const { queue, add, fail, onServer } = setUp();
    await add(files("a b"));
    Object.assign(onServer, { a: entry(), b: entry({ size: 1 }) });
    await fail("a", problem(409, "conflict"));
    await fail("b", problem(409, "conflict"));
    expect(queue.prompts()).toMatchObject([{ conflicts: [{ path: "b" }] }]);
    expect(queue.rejected()).toEqual([]);
  });
});

describe("rejected files", () => {
  test.each([problem(507), new Error("unreadable")])(
    "%s is not retried, and blocks no other file",
    async (error) => {
      const { queue, add, fail, inFlight } = setUp();
      await add(files("a b c d e f"));
      await fail("a", error);
      await advance(60_000);
      expect(queue.rejected()).toMatchObject([{ path: "a", error }]);
      expect(inFlight()).toEqual(["b", "c", "d", "e", "f"]);
    },
  );

  test("the user can send them again", async () => {
    const { queue, add, fail, finish, progress } = setUp();
    await add([file("a")]);
    await fail("a", problem(507));
    await queue.retryRejected();
    await finish("a");
    expect(queue.rejected()).toEqual([]);
    expect(await progress()).toMatchObject({ files: 1, added: 1, bytes: SMALL, isDone: true });
  });

  test("the batch stays open until the user skips them", async () => {
    const { queue, add, fail, progress } = setUp();
    await add([file("a")]);
    await fail("a", problem(507));
    expect((await progress()).isDone).toBe(false);
    queue.skipRejected();
    expect(await progress()).toMatchObject({ added: 0, isDone: true });
  });
});

describe("interruptions", () => {
  const batch = (handles: FileSystemHandle[] = []) => ({
    id: "old",
    target: TARGET,
    names: ["a", "b"],
    count: 1,
    handles,
  });

  test("a batch is saved with its remaining files until it is done", async () => {
    const { add, finish, saved } = setUp();
    await add(files("a b"));
    await finish("a");
    await advance(200);
    expect([...saved.values()]).toMatchObject([{ names: ["b"], count: 1, target: TARGET }]);
    await finish("b");
    await advance(200);
    expect(saved.size).toBe(0);
  });

  test("resuming uploads only the missing files", async () => {
    const interrupted = [batch([fileHandle("a"), fileHandle("b")])];
    const { queue, inFlight, saved } = setUp({ onServer: { a: entry() }, interrupted });
    await advance();
    expect(await queue.resumeInterrupted(queue.interrupted()[0]!)).toBe(true);
    await advance();
    expect(inFlight()).toEqual(["b"]);
    expect(queue.interrupted()).toEqual([]);
    expect(saved.has("old")).toBe(false);
  });

  test.each([
    ["without handles", []],
    ["without permission", [fileHandle("a"), fileHandle("b", "denied")]],
  ])("a batch cannot be resumed %s", async (_, handles) => {
    const { queue } = setUp({ interrupted: [batch(handles)] });
    await advance();
    expect(await queue.resumeInterrupted(queue.interrupted()[0]!)).toBe(false);
    expect(queue.interrupted()).toHaveLength(1);
  });

  test("only adding the same files to the same folder replaces an interrupted batch", async () => {
    const { queue, add } = setUp({ interrupted: [batch()] });
    await advance();
    await add(files("a"));
    await add(files("a b"), { ...TARGET, path: "elsewhere" });
    expect(queue.interrupted()).toHaveLength(1);
    await add(files("a b"));
    expect(queue.interrupted()).toEqual([]);
  });

  test("if a folder is unreadable, the files found before it are still uploaded", async () => {
    const { queue, finish, progress } = setUp();
    let failRead = (_error: Error) => {};
    const unreadable = {
      kind: "file",
      name: "b",
      getFile: () => new Promise((_, reject) => (failRead = reject)),
    };
    const handles = [fileHandle("a"), unreadable as unknown as FileSystemHandle];
    const adding = queue.add({ files: [], entries: [], handles }, TARGET);
    await advance();
    failRead(new Error("unreadable"));
    await expect(adding).rejects.toThrow("unreadable");
    await finish("a");
    expect(await progress()).toMatchObject({ files: 1, added: 1, isDone: true });
  });
});
