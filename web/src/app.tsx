// The root component, which maps the route to a page.

import { ErrorBoundary, Match, Show, Suspense, Switch, createEffect, lazy, onMount } from "solid-js";
import type { Component } from "solid-js";
import { Dynamic } from "solid-js/web";
import { isGuest, route, navigate, folderUrl } from "./router";
import type { Problem } from "./api/client";
import { draftKeys } from "./documents/stored-drafts";
import { FilesPage } from "./files/files-page";
import { Shell } from "./layout/shell";
import { handleGlobalShortcut } from "./layout/global-shortcuts";
import { loadProjects, projects } from "./layout/projects";
import { DialogHost } from "./components/dialog";
import { MenuHost } from "./components/menu";
import { ToastHost, attempt } from "./components/toasts";
import { ErrorState } from "./components/states";
import { LoginDialog, LoginPage } from "./session/login";
import { showWelcome } from "./people/welcome";
import { loginReason, me, needsSetup } from "./session/session";
import { loadPreferences } from "./settings/preferences";
import { watchReaders } from "./sharing/readers";
import { loadStars } from "./starred/stars";

const EnrollmentPage = lazy(() => import("./session/enrollment"));
const FirstPasswordPage = lazy(() => import("./session/first-password"));
const GuestPage = lazy(() => import("./guests/guest-page"));
const LinkLogIn = lazy(() => import("./phone/link-login"));
const RoomsPage = lazy(() => import("./rooms/rooms-page"));
const PastPage = lazy(() => import("./history/history-page"));

/** Lazily loaded pages by their first path segment. The files page is always loaded. */
const pages: Record<string, Component> = {
  devices: lazy(() => import("./devices/devices-page")),
  deleted: lazy(() => import("./deleted/deleted-page")),
  f: lazy(() => import("./files/file-link-page")),
  links: lazy(() => import("./sharing/links-page")),
  phone: lazy(() => import("./phone/phone-page")),
  photos: lazy(() => import("./photos/photos-page")),
  projects: lazy(() => import("./people/project-page")),
  recent: lazy(() => import("./recent/recent-page")),
  rooms: RoomsPage,
  search: lazy(() => import("./search/search-page")),
  server: lazy(() => import("./admin/server-page")),
  settings: lazy(() => import("./settings/settings-page")),
  starred: lazy(() => import("./starred/starred-page")),
};

export function App() {
  const isForGuests = isGuest() || route().segments[0] === "invite";
  if (!isForGuests) addEventListener("keydown", handleGlobalShortcut);
  return (
    // Nothing of an ended session stays in the document, not even behind a dialog.
    <Show when={loginReason() !== "expired"} fallback={<LoginPage />}>
      <Switch>
        <Match when={isForGuests}>
          <GuestPage />
        </Match>
        <Match when={me() !== undefined && route() && location.hash.includes("secret=")}>
          <LinkLogIn />
        </Match>
        <Match when={me() === null && route().segments[0] === "rooms"}>
          <RoomsPage />
        </Match>
        <Match when={me() === null}>
          <LoginPage />
        </Match>
        <Match when={needsSetup()}>
          <FirstPasswordPage />
        </Match>
        <Match when={me()?.must_enroll}>
          <EnrollmentPage />
        </Match>
        <Match when={me()}>
          <Shell>
            <ErrorBoundary
              fallback={(error: Problem, retry) => <ErrorState problem={error} onRetry={retry} />}
            >
              <Page />
            </ErrorBoundary>
          </Shell>
        </Match>
      </Switch>
      <LoginDialog />
      <DialogHost />
      <MenuHost />
      <ToastHost />
    </Show>
  );
}

function Page() {
  onMount(() => attempt(async () => (projects().length || (await loadProjects()), showWelcome())));
  onMount(() => attempt(async () => void (await Promise.all([loadStars(), loadPreferences()]))));
  onMount(() => attempt(recoverDrafts));
  watchReaders();
  createEffect(() => {
    const firstProject = projects().find((project) => !project.private) ?? projects()[0];
    if (!isKnown() && firstProject) navigate(folderUrl(firstProject.name, ""), { replace: true });
  });
  const firstSegment = () => route().segments[0] ?? "";
  const isFolder = () => firstSegment() === "p" && route().segments.length > 1;
  const isKnown = () => isFolder() || firstSegment() in pages;
  const isHistory = () => isFolder() && route().query.has("at");
  return (
    <Show when={isKnown()}>
      <Show when={!isFolder() || isHistory()} fallback={<FilesPage />}>
        <Suspense>
          <Dynamic component={isHistory() ? PastPage : pages[firstSegment()]} />
        </Suspense>
      </Show>
    </Show>
  );
}

async function recoverDrafts() {
  if (draftKeys().length > 0) (await import("./documents/draft")).saveStoredDrafts();
}
