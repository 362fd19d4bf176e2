// Decides which page is shown.

import { ErrorBoundary, Match, Show, Suspense, Switch, createEffect, lazy, onMount } from "solid-js";
import type { Component } from "solid-js";
import { Dynamic } from "solid-js/web";
import { address, go, toFolder } from "./address";
import type { Problem } from "./api/call";
import { saveDrafts } from "./documents/left";
import { FilesPage } from "./files/files-page";
import { Frame } from "./frame/frame";
import { onKeyDown } from "./frame/keys";
import { loadProjects, projects } from "./frame/projects";
import { DialogHost } from "./parts/dialog";
import { MenuHost } from "./parts/menu";
import { MessageHost, attempt, reportProblem } from "./parts/messages";
import { Failed } from "./parts/states";
import { FirstPasswordPage } from "./session/first-password";
import { LogInAgain, LogInPage } from "./session/log-in";
import { greet } from "./people/welcome";
import { begin, me, server } from "./session/session";
import { loadPreferences } from "./settings/preferences";
import { loadLinks } from "./sharing/links";
import { loadStars } from "./starred/stars";

const LinkLogIn = lazy(() => import("./phone/link-log-in"));
const RoomsPage = lazy(() => import("./rooms/rooms-page"));
const PastPage = lazy(() => import("./past/past-page"));

/** The pages besides Files, by the first step of their address. They are loaded when they are opened. */
const pages: Record<string, Component> = {
  devices: lazy(() => import("./devices/devices-page")),
  deleted: lazy(() => import("./deleted/deleted-page")),
  links: lazy(() => import("./sharing/links-page")),
  phone: lazy(() => import("./phone/phone-page")),
  recent: lazy(() => import("./recent/recent-page")),
  rooms: RoomsPage,
  search: lazy(() => import("./search/search-page")),
  server: lazy(() => import("./admin/server-page")),
  settings: lazy(() => import("./settings/settings-page")),
  starred: lazy(() => import("./starred/starred-page")),
};

export function App() {
  onMount(() =>
    begin()
      .catch(reportProblem)
      .then(() => import.meta.env.PROD && import("./install/install")),
  );
  addEventListener("keydown", onKeyDown);
  return (
    <>
      <Switch>
        <Match when={me() !== undefined && address() && location.hash.includes("secret=")}>
          <LinkLogIn />
        </Match>
        <Match when={me() === null && address().steps[0] === "rooms"}>
          <RoomsPage />
        </Match>
        <Match when={me() === null}>
          <LogInPage />
        </Match>
        <Match when={me()?.server_role === "admin" && server()?.first_run}>
          <FirstPasswordPage />
        </Match>
        <Match when={me()}>
          <Frame>
            <ErrorBoundary fallback={(error: Problem, again) => <Failed problem={error} onRetry={again} />}>
              <Page />
            </ErrorBoundary>
          </Frame>
        </Match>
      </Switch>
      <LogInAgain />
      <DialogHost />
      <MenuHost />
      <MessageHost />
    </>
  );
}

function Page() {
  onMount(() => attempt(async () => (projects().length || (await loadProjects()), greet())));
  onMount(() => attempt(async () => void (await Promise.all([loadLinks(), loadStars(), loadPreferences()]))));
  onMount(() => attempt(saveDrafts));
  createEffect(() => {
    const first = projects()[0];
    if (!isKnown() && first) go(toFolder(first.name, ""), { replace: true });
  });
  const first = () => address().steps[0] ?? "";
  const isFolder = () => first() === "p" && address().steps.length > 1;
  const isKnown = () => isFolder() || first() in pages;
  const isPast = () => isFolder() && address().query.has("at");
  return (
    <Show when={isKnown()}>
      <Show when={!isFolder() || isPast()} fallback={<FilesPage />}>
        <Suspense>
          <Dynamic component={isPast() ? PastPage : pages[first()]} />
        </Suspense>
      </Show>
    </Show>
  );
}
