import { expect, test } from "vitest";
import type { Entry } from "../api/types";
import { contentTag } from "./thumbnail";

test("a version that a restored server assigns again does not reuse cached images", () => {
  const lost = { id: "7", version: 2, size: 100, modified_at: "2020-01-01T10:00:00Z" } as Entry;
  expect(contentTag({ ...lost, size: 101 })).not.toBe(contentTag(lost));
  expect(contentTag({ ...lost, modified_at: "2020-01-02T10:00:00Z" })).not.toBe(contentTag(lost));
});
