// What makes the page an app: its service worker, the files that other apps share with it, and upgrades.

import { createEffect, createRoot, on } from "solid-js";
import { address, to } from "../address";
import { onEvents } from "../api/events";
import { offer } from "./shared-files";

const workers: ServiceWorkerContainer | undefined = navigator.serviceWorker;

// Browsers refuse it without HTTPS, or with a certificate that they do not trust. The page works without it.
workers?.register(to("service-worker.js")).catch(() => {});
if (workers?.controller) {
  workers.onmessage = ({ data }) => offer(data);
  workers.controller.postMessage("shared files");
}

/** True if the server has another version of the app, and no longer the parts of this one. */
let isOutdated = Promise.resolve(false);
const ownScript = document.querySelector("script[src]")!.getAttribute("src")!;

// An upgrade ends the connection for events.
onEvents((events) => {
  if (events) return;
  const before = isOutdated;
  isOutdated = fetch(to())
    .then(async (page) => (page.ok ? !(await page.text()).includes(ownScript) : before))
    .catch(() => before);
});
createRoot(() => createEffect(on(address, reloadIfOutdated)));
addEventListener("vite:preloadError", reloadIfOutdated);

/** Runs when the user goes to another page, so that nothing is lost that is being typed. */
async function reloadIfOutdated() {
  if (await isOutdated) location.reload();
}
