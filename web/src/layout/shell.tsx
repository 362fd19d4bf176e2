// The app shell around every page: the sidebar, the top bar, and the tab bar on phones.

import { For, Show, createEffect, createSignal, lazy, type JSX } from "solid-js";
import { route, handleLinkClick, navigate, pageUrl, folderUrl } from "../router";
import { isOnline } from "../api/events";
import { dropHandlers } from "../files/drag";
import { Brand } from "../components/brand";
import { openDialog } from "../components/dialog";
import { Icon, type IconName } from "../components/icon";
import { openMenu } from "../components/menu";
import { attempt } from "../components/toasts";
import { SearchButton } from "../search/search-button";
import { logOut } from "../session/log-out";
import { me } from "../session/session";
import { DropZone } from "../uploads/drop-zone";
import { coreTexts } from "../i18n";
import { showShortcuts } from "./global-shortcuts";
import { projects } from "./projects";
import { StorageMeter } from "./storage-meter";
import { TabBar } from "./tab-bar";
import { initials } from "../people/names";

const Uploads = lazy(async () => ({ default: (await import("../uploads/uploads")).Uploads }));

const texts = () => coreTexts().layout.shell;

function openNewProjectDialog() {
  attempt(async () => {
    const { NewProjectDialog: NewProject } = await import("../people/new-project");
    openDialog((close) => <NewProject onClose={close} />);
  });
}

export function Shell(props: { children: JSX.Element }) {
  const [isOpen, setOpen] = createSignal(false);
  return (
    <div class="app" onClick={handleLinkClick}>
      <nav
        class="sidebar"
        classList={{ open: isOpen() }}
        aria-label={texts().main}
        onClick={() => setOpen(false)}
      >
        <a href={pageUrl()} class="home">
          <Brand />
        </a>
        <PageLink page="recent" icon="clock" name={texts().recent} />
        <PageLink page="photos" icon="image" name={coreTexts().photos.title} />
        <PageLink page="starred" icon="star" name={texts().starred} />
        <PageLink page="links" icon="link" name={texts().links} />
        <PageLink page="rooms" icon="send" name={texts().rooms} />
        <PageLink page="deleted" icon="trash" name={texts().deleted} />
        <h3 class="row">
          <span class="grow">{texts().projects}</span>
          <button class="btn icon" aria-label={texts().newProject} onClick={openNewProjectDialog}>
            <Icon name="add" small />
          </button>
        </h3>
        <For each={projects()}>
          {(project) => <ProjectLink id={project.id} name={project.name} isPrivate={project.private} />}
        </For>
        <h3>{texts().personal}</h3>
        <PageLink page="devices" icon="laptop" name={texts().devices} />
        <PageLink page="settings" icon="settings" name={texts().settings} />
        <Show when={me()?.server_role === "admin"}>
          <PageLink page="server" icon="people" name={texts().server} />
        </Show>
        <StorageMeter />
      </nav>
      <div class="page">
        <header class="top-bar">
          <button class="btn icon phone-only" aria-label={texts().menu} onClick={() => setOpen(!isOpen())}>
            <Icon name="menu" />
          </button>
          <SearchButton />
          <span class="grow desktop-only" />
          <Uploads />
          <AccountButton />
        </header>
        <Show when={!isOnline()}>
          <p class="banner" role="status">
            <Icon name="offline" />
            {texts().offline}
          </p>
        </Show>
        <div class="workspace">
          <main class="main">{props.children}</main>
          <DropZone />
        </div>
        <TabBar />
      </div>
    </div>
  );
}

function PageLink(props: { page: string; icon: IconName; name: string }) {
  const isCurrent = () => route().segments[0] === props.page;
  createEffect(() => isCurrent() && (document.title = `${props.name} · Larder`));
  return (
    <a
      class="nav"
      classList={{ on: isCurrent() }}
      aria-current={isCurrent() ? "page" : undefined}
      href={pageUrl(props.page)}
    >
      <Icon name={props.icon} />
      <span class="grow truncate">{props.name}</span>
    </a>
  );
}

function ProjectLink(props: { id: string; name: string; isPrivate?: boolean }) {
  const isCurrent = () =>
    ["p", "projects"].includes(route().segments[0]!) && [props.id, props.name].includes(route().segments[1]!);
  return (
    <a
      class="nav"
      classList={{ on: isCurrent() }}
      aria-current={isCurrent() ? "page" : undefined}
      href={folderUrl(props.name, "")}
      {...dropHandlers(() => ({ key: props.id, project: props.id, path: "", name: props.name }))}
    >
      <Show when={props.isPrivate} fallback={<Icon name="folder" class="kind-folder" />}>
        <Icon name="lock" />
      </Show>
      <span class="grow truncate">{props.name}</span>
    </a>
  );
}

function AccountButton() {
  const user = () => me()!.display_name;
  const commands = () => [
    { name: texts().settings, icon: "settings" as const, run: () => navigate(pageUrl("settings")) },
    { name: texts().phone, icon: "phone" as const, run: () => navigate(pageUrl("phone")) },
    { name: texts().keys, icon: "laptop" as const, key: "?", run: showShortcuts },
    { name: texts().logOut, icon: "right" as const, run: () => attempt(logOut) },
  ];
  return (
    <button
      class="avatar"
      data-initials={initials(user())}
      aria-label={texts().account(user())}
      onClick={(event) => openMenu(event, texts().account(user()), commands())}
    />
  );
}
