// Progressive web app support: the service worker, files shared by other apps, and upgrades.

import { createEffect, createRoot, on } from "solid-js";
import { route, pageUrl } from "../router";
import { onEvents } from "../api/events";
import { receiveSharedFiles } from "./shared-files";

/** Resolves to true if the server has been upgraded, and no longer serves the chunks of this version. */
let isOutdated = Promise.resolve(false);

export function registerServiceWorker() {
  const workers: ServiceWorkerContainer | undefined = navigator.serviceWorker;
  // Registration fails without HTTPS or with an untrusted certificate. The app works without the worker.
  workers?.register(pageUrl("service-worker.js")).catch(() => {});
  if (workers?.controller) {
    workers.onmessage = ({ data }) => receiveSharedFiles(data);
    workers.controller.postMessage("shared files");
  }
}

export function watchForUpgrades() {
  const entryScript = document.querySelector("script[src]")!.getAttribute("src")!;
  // An upgrade restarts the server, so it always shows up as a reconnect of the event socket.
  onEvents((events) => {
    if (events) return;
    const previous = isOutdated;
    isOutdated = fetch(pageUrl())
      .then(async (page) => (page.ok ? !(await page.text()).includes(entryScript) : previous))
      .catch(() => previous);
  });
  createRoot(() => createEffect(on(route, reloadIfOutdated)));
  addEventListener("vite:preloadError", reloadIfOutdated);
}

/**
 * Reloads the page if the server was upgraded. This runs only on navigation, so that the reload never
 * discards text that is being typed.
 */
async function reloadIfOutdated() {
  if (await isOutdated) location.reload();
}
