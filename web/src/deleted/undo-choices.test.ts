import { expect, test } from "vitest";
import { startingPoints } from "./undo-choices";

const at = (hour: number) => `2026-12-23T${hour}:00:00.000500000Z`;
const moment = (hour: number, user: string, device: string | null) => ({
  at: at(hour),
  changes: 1,
  by: { user, device },
});
const moments = [
  moment(15, "ben", "laptop"),
  moment(14, "ben", null),
  moment(13, "anna", null),
  moment(12, "ben", "laptop"),
];
const starts = (device: string) => startingPoints(moments, "ben", device).map(({ since }) => since);

test("a starting point covers its whole burst, and nothing of the person's previous burst", () => {
  expect(starts("")).toEqual(["2026-12-23T14:00:00.001Z", at(13), "1970-01-01T00:00:00.000Z"]);
  expect(starts("laptop")).toEqual([at(14), "1970-01-01T00:00:00.000Z"]);
});

test("the oldest moment of a truncated list is no starting point, because its start is unknown", () => {
  expect(startingPoints(Array(1000).fill(moments[0]), "ben", "")).toHaveLength(999);
});
