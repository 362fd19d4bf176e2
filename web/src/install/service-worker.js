// Starts the app offline, and receives files that other apps share with it. It caches only the app's own
// files, never user data. The HTML always comes from the server when it is reachable, and refers to the files
// of its own version, so an upgrade takes effect immediately.
//
// `../../service-worker.ts` builds this file, and prepends `appFiles` and `version`.

const { scope } = registration;
const cacheName = `app ${scope} ${version}`;
/** How long shared files wait for the page to collect them. They are held in memory only. */
const HANDOVER_MS = 60_000;

let shared = [];

addEventListener("install", (event) => {
  // Browsers that support static routes request files and thumbnails without starting the worker.
  const api = { condition: { urlPattern: `${scope}api/*` }, source: "network" };
  event.addRoutes?.(api).catch(() => {});
  const stored = caches.open(cacheName).then((cache) => cache.addAll(["./", ...appFiles]));
  event.waitUntil(stored.then(() => skipWaiting()));
});

addEventListener("activate", (event) => event.waitUntil(activate()));

addEventListener("fetch", (event) => {
  const { request } = event;
  if (!request.url.startsWith(scope)) return;
  const path = request.url.slice(scope.length).split(/[?#]/)[0];
  if (request.method === "POST" && path === "shared") {
    event.respondWith(receive(event));
  } else if (request.mode === "navigate" && /^(p\/|$)/.test(path)) {
    event.respondWith(fetch(request).catch(() => stored("./")));
  } else if (appFiles.includes(path)) {
    event.respondWith(stored(path).then((file) => file ?? fetch(request)));
  }
});

// Every page asks for shared files on startup.
addEventListener("message", ({ source }) => shared.length > 0 && source.postMessage(shared.splice(0)));

async function activate() {
  for (const name of await caches.keys()) {
    if (name.startsWith(`app ${scope} `) && name !== cacheName) await caches.delete(name);
  }
  await clients.claim();
}

function stored(path) {
  return caches.match(path, { cacheName, ignoreVary: true });
}

/** Receives shared files. See the W3C Web Share Target API, and `share_target` in the manifest. */
async function receive(event) {
  // Native apps send no web referrer. A page can hide its referrer, so the user must also confirm the files.
  const { referrer } = event.request;
  if (/^https?:/.test(referrer) && !referrer.startsWith(scope)) return Response.error();
  shared = (await event.request.formData()).getAll("files").filter((file) => file.name);
  event.waitUntil(new Promise((resolve) => setTimeout(resolve, HANDOVER_MS)));
  return Response.redirect(scope, 303);
}
