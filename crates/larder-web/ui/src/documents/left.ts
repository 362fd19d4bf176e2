// Finds what was typed in this browser, and did not reach the server before the page was closed.

import { base } from "../address";
import { me } from "../session/session";

/** The keys of the user's drafts begin with it. Several servers may share a host. */
export const draftPrefix = () => `draft/${me()?.user}${base}:`;

export const draftKeys = () => Object.keys(localStorage).filter((key) => key.startsWith(draftPrefix()));

export async function saveDrafts() {
  if (draftKeys().length > 0) (await import("./draft")).saveLeft();
}
