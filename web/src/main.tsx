// The entry point. Other modules do nothing when they are imported, so the app starts here.

import { render } from "solid-js/web";
import { isGuest, startRouter } from "./router";
import { configureApi } from "./api/client";
import { watchNetwork } from "./api/events";
import { App } from "./app";
import { showError } from "./components/toasts";
import { trackPointer } from "./components/pointer";
import { toggleDetails } from "./details/visibility";
import { trackDragEnd } from "./files/drag";
import { startClock } from "./format";
import { initI18n } from "./i18n/load";
import { resetTab } from "./session/log-out";
import { checkSession, hasSession, loadSession, promptLogin } from "./session/session";
import { listenToOtherTabs } from "./session/tabs";
import { restorePreferences } from "./settings/preferences";
import { installTrustedTypesPolicy } from "./trusted-types";
// This font distinguishes l, I and 1, which matters in file names, links and passwords.
import "@fontsource-variable/atkinson-hyperlegible-next";
import "./styles/tokens.css";
import "./styles/base.css";
import "./styles/components.css";

installTrustedTypesPolicy();
configureApi({
  hasSession,
  promptLogin,
  waitForJob: async (job) => (await import("./api/jobs")).waitForJob(job),
});
startRouter();
startClock();
watchNetwork(checkSession);
listenToOtherTabs((message) => (message === "logged-out" ? resetTab() : checkSession()));
trackPointer();
trackDragEnd();
restorePreferences();
// File managers link to the versions of a file in this way.
if (new URLSearchParams(location.search).has("details")) toggleDetails();

// The session request runs while the translation catalog downloads, so the catalog adds no round trip.
const i18nReady = initI18n();
if (!isGuest())
  void loadSession()
    .catch((error: unknown) => i18nReady.then(() => showError(error)))
    .then(async () => {
      void import("./session/lost-access").then(({ watchAccess }) => watchAccess());
      if (!import.meta.env.PROD) return;
      const { registerServiceWorker, watchForUpgrades } = await import("./install/install");
      registerServiceWorker();
      watchForUpgrades();
    });

// Not a top-level `await`: the catalog imports from this chunk, so the two would wait for each other.
void i18nReady.then(() => render(() => <App />, document.body));

// Room transfers may have left partial files in the browser's storage.
if (localStorage.getItem("has-parts")) {
  void import("./rooms/direct/partial-files").then(({ startCleanup }) => startCleanup());
}
