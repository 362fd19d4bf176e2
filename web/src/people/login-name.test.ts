import { expect, test } from "vitest";
import { suggestLogin } from "./login-name";

test.each([
  [" Oma  Erna ", "oma.erna"],
  ["Jürgen Groß", "jurgen.gross"],
  ["Ann-Marie O'Neil 🎈", "ann-marie.oneil"],
  ["Андрей", ""],
  ["..", ""],
])("the login name for %j is %j", (name, login) => expect(suggestLogin(name)).toBe(login));
