// `tests/room-keys.test.mjs` checks the key derivation and the signatures against the documented test vectors.

import { expect, test } from "vitest";
import { CODE } from "./fixtures";
import { generateCode, parseCode } from "./keys";

test.each([
  "4827-apple-fox-river-stone",
  " 4827 Apple FOX river, stone ",
  "4827-appl-fox-rive-ston",
  "https://drive.example:4918/files/rooms/4827?from=mail#apple-fox-river-stone",
])("%j is the same code", (input) => {
  expect(parseCode(input)).toEqual(CODE);
});

test.each(["", "4827-apple-fox-river", "4827-apple-fox-river-stone-fox", "0827-apple-fox-river-stone"])(
  "%j has the wrong format",
  (input) => {
    expect(parseCode(input)).toBe("");
  },
);

test("an unknown word or a short prefix is reported", () => {
  expect(parseCode("4827-apple-xyzzy-river-stone")).toBe("xyzzy");
  expect(parseCode("4827-apple-fox-ri-stone")).toBe("ri");
});

test("a long code has twelve words", () => {
  expect(parseCode(`4827${"-fox".repeat(12)}`)).toEqual({ room: "4827", words: Array(12).fill("fox") });
});

test("a generated code can be parsed", () => {
  const code = generateCode();
  expect(parseCode([code.room, ...code.words].join("-"))).toEqual(code);
});
