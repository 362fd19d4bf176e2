import { expect, test, vi } from "vitest";
import { activate } from "../i18n";
import * as de from "../i18n/de";
import * as en from "../i18n/en";
import { Problem } from "./problem";

test("a known code is explained in the active language, with its parameters", () => {
  vi.stubGlobal("navigator", { languages: [] });
  const body = { code: "quota-exceeded", detail: "the quota is 5000000 bytes", params: { max: 5_000_000 } };
  activate("en", en.core);
  expect(Problem.from(507, body).message).toMatch(/^Not enough space \(the limit is 5.*MB\)\. Delete/);
  expect(Problem.from(507, { ...body, params: { max: 0 } }).message).toContain("Ask an admin for storage");
  activate("de", de.core);
  expect(Problem.from(507, body).message).toMatch(/^Der Platz reicht nicht \(erlaubt sind 5.*MB\)\. Lösche/);
  expect(Problem.from(507, body).message).not.toContain("quota");
});

test("vague and unknown codes keep the server's reason", () => {
  activate("en", en.core);
  for (const code of ["invalid", "of-a-later-release"])
    expect(Problem.from(400, { code, detail: "the reason" }).message).toMatch(/\. \(the reason\)$/);
});

test("a proxy's response is explained by its status", () => {
  activate("en", en.core);
  const codes = [413, 502, 500].map((status) => Problem.from(status).code);
  expect(codes).toEqual(["too-large", "unavailable", "internal"]);
  expect(Problem.from(0).message).toMatch(/^Cannot reach the server\./);
});
