import { createRoot } from "solid-js";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { refreshNow } from "../api/events";
import { Problem } from "../api/problem";
import type { EntryPage } from "../api/types";
import { createFolder, type EntrySource, type FolderParams } from "./folder";

const PARAMS: FolderParams = { project: "", path: "", sort: "taken_at", order: "desc" };

beforeEach(() => void vi.useFakeTimers().stubGlobal("window", globalThis));
afterEach(() => void vi.useRealTimers().unstubAllGlobals());

test("a slow load after a failure finishes, even while files keep changing", async () => {
  let respond: (page: EntryPage) => void;
  const request = vi
    .fn<EntrySource["request"]>(() => new Promise((resolve) => (respond ??= resolve)))
    .mockRejectedValueOnce(Problem.from(503));
  const folder = createRoot((dispose) => {
    onTestFinished(dispose);
    return createFolder(() => PARAMS, { request, isAffectedBy: () => true });
  });

  for (let change = 0; change < 5; change++) {
    refreshNow();
    await vi.advanceTimersByTimeAsync(1000);
  }
  expect(request).toHaveBeenCalledTimes(2);

  respond!({ items: [], offset: 0, total: 0 });
  await vi.advanceTimersByTimeAsync(0);
  expect(folder.problem()).toBeUndefined();
});
