// How the app looks and behaves for this user. The server has these for all browsers; each browser keeps the
// last ones, so that a page begins in the right colours.

import { createSignal } from "solid-js";
import { call } from "../api/call";
import { setLanguage, type Language } from "../words";

export interface Preferences {
  look?: "system" | "light" | "dark";
  language?: Language;
  /** False turns commands by single letters off, which speech input sets off by accident. */
  letter_keys?: boolean;
}

const [preferences, setPreferences] = createSignal<Preferences>({});
export { preferences };

apply(JSON.parse(localStorage.getItem("preferences") ?? "{}"));

export async function loadPreferences() {
  apply(await call<Preferences>("GET", "/api/me/settings"));
}

export async function changePreferences(body: Preferences) {
  apply({ ...preferences(), ...body });
  await call("PATCH", "/api/me/settings", { body });
}

function apply({ look, language, letter_keys }: Preferences) {
  setPreferences({ look, language, letter_keys });
  localStorage.setItem("preferences", JSON.stringify(preferences()));
  document.documentElement.dataset.look = look ?? "system";
  if (language === "en" || language === "de") setLanguage(language);
}
