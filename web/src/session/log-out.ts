// Logs out, and removes what the user has left in this browser, in all of its tabs.

import { api } from "../api/client";
import { connect, disconnect } from "../api/events";
import { draftKeys, unsavedDrafts } from "../documents/stored-drafts";
import { cancelReload } from "../sharing/readers";
import { forgetBrowsing, hasSession } from "./session";
import { tellOtherTabs } from "./tabs";

/** Asks first if that would discard unsaved text. `endSession` replaces the usual request. */
export async function logOut(endSession: () => Promise<unknown> = () => api.post("/api/auth/logout")) {
  if (draftKeys().length + unsavedDrafts.size > 0) {
    const { confirmDiscard } = await import("../documents/confirm-discard");
    if (!(await confirmDiscard())) return;
  }

  disconnect();
  cancelReload();
  await forgetBrowsing();
  try {
    await endSession();
  } catch (error) {
    void connect();
    throw error;
  }

  tellOtherTabs("logged-out");
  await resetTab();
}

/** Discards the user's unfinished work after a logout, and reloads the page. */
export async function resetTab() {
  if (!hasSession()) return;
  document.body.hidden = true;
  disconnect();
  discardUnfinishedWork();
  await forgetBrowsing();

  // Until the page is gone, a running save or upload can store its state again, or ask the user to stay.
  addEventListener("pagehide", discardUnfinishedWork);
  addEventListener("beforeunload", (event) => event.stopImmediatePropagation(), { capture: true });
  location.reload();
}

function discardUnfinishedWork() {
  const uploadKeys = Object.keys(localStorage).filter((key) => key.startsWith("tus::"));
  for (const key of [...draftKeys(), ...uploadKeys]) localStorage.removeItem(key);
  indexedDB.deleteDatabase("uploads");
}
