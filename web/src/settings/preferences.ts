// The user's preferences for the app. The server stores them for all browsers, and each browser caches them
// so that the page starts in the right theme.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import { attempt } from "../components/toasts";
import type { Language } from "../i18n";
import { isLanguage, setLanguage } from "../i18n/load";

export type Preferences = {
  look?: "system" | "light" | "dark";
  language?: Language;
  /** False disables single-letter shortcuts, which speech input can trigger by accident. */
  letter_keys?: boolean;
};

const [preferences, setPreferences] = createSignal<Preferences>({});
export { preferences };

/** Applies the preferences that this browser has cached. */
export function restorePreferences() {
  apply(JSON.parse(localStorage.getItem("preferences") ?? "{}"));
}

export async function loadPreferences() {
  apply(await api.get("/api/me/settings"));
}

/** Applies a change once the server has it, so that the page never shows a preference that was not saved. */
export async function changePreferences(body: Preferences) {
  await api.patch("/api/me/settings", { body });
  apply({ ...preferences(), ...body });
}

function apply({ look, language, letter_keys }: Preferences) {
  setPreferences({ look, language, letter_keys });
  localStorage.setItem("preferences", JSON.stringify(preferences()));
  document.documentElement.dataset.look = look ?? "system";
  if (isLanguage(language)) attempt(() => setLanguage(language));
}
