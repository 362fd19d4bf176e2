// What surrounds each page: places at the left, the user on top; on a phone, tabs below.

import { For, Show, createEffect, createSignal, lazy, type JSX } from "solid-js";
import { address, follow, go, to, toFolder } from "../address";
import { isOnline } from "../api/events";
import { dropHandlers } from "../files/drag";
import { Brand } from "../parts/brand";
import { openDialog } from "../parts/dialog";
import { Icon, type IconName } from "../parts/icon";
import { openMenu } from "../parts/menu";
import { attempt } from "../parts/messages";
import { SearchButton } from "../search/search-button";
import { logOut, me } from "../session/session";
import { DropZone } from "../uploads/drop-zone";
import { words } from "../words";
import { showKeys } from "./keys";
import { projects } from "./projects";
import { Storage } from "./storage";
import { Tabs } from "./tabs";

const Uploads = lazy(async () => ({ default: (await import("../uploads/uploads")).Uploads }));

const texts = words({
  en: {
    main: "Main",
    menu: "Menu",
    projects: "Projects",
    newProject: "New project",
    recent: "Recent",
    starred: "Starred",
    links: "Links I shared",
    rooms: "Rooms",
    own: "This account",
    devices: "Devices",
    phone: "Add a phone",
    settings: "Settings",
    server: "Server",
    deleted: "Deleted files",
    account: (user: string) => `Account of ${user}`,
    keys: "Keys",
    logOut: "Log out",
    offline: "No connection. Changes are possible when it is back.",
  },
  de: {
    main: "Hauptmenü",
    menu: "Menü",
    projects: "Projekte",
    newProject: "Neues Projekt",
    recent: "Zuletzt",
    starred: "Markiert",
    links: "Meine Links",
    rooms: "Räume",
    own: "Dieses Konto",
    devices: "Geräte",
    phone: "Telefon hinzufügen",
    settings: "Einstellungen",
    server: "Server",
    deleted: "Gelöschte Dateien",
    account: (user) => `Konto von ${user}`,
    keys: "Tasten",
    logOut: "Abmelden",
    offline: "Keine Verbindung. Änderungen sind möglich, sobald sie zurück ist.",
  },
});

function makeProject() {
  attempt(async () => {
    const { NewProject } = await import("../people/new-project");
    openDialog((close) => <NewProject onClose={close} />);
  });
}

export function Frame(props: { children: JSX.Element }) {
  const [isOpen, setOpen] = createSignal(false);
  return (
    <div class="app" onClick={follow}>
      <nav
        class="side"
        classList={{ open: isOpen() }}
        aria-label={texts().main}
        onClick={() => setOpen(false)}
      >
        <a href={to()} class="home">
          <Brand />
        </a>
        <PageLink page="recent" icon="clock" name={texts().recent} />
        <PageLink page="starred" icon="star" name={texts().starred} />
        <PageLink page="links" icon="link" name={texts().links} />
        <PageLink page="rooms" icon="send" name={texts().rooms} />
        <PageLink page="deleted" icon="trash" name={texts().deleted} />
        <h3 class="row">
          <span class="grow">{texts().projects}</span>
          <button class="btn icon" aria-label={texts().newProject} onClick={makeProject}>
            <Icon name="add" small />
          </button>
        </h3>
        <For each={projects()}>{(project) => <ProjectLink id={project.id} name={project.name} />}</For>
        <h3>{texts().own}</h3>
        <PageLink page="devices" icon="laptop" name={texts().devices} />
        <PageLink page="settings" icon="settings" name={texts().settings} />
        <Show when={me()?.server_role === "admin"}>
          <PageLink page="server" icon="people" name={texts().server} />
        </Show>
        <Storage />
      </nav>
      <div class="page">
        <header class="top">
          <button class="btn icon phone" aria-label={texts().menu} onClick={() => setOpen(!isOpen())}>
            <Icon name="menu" />
          </button>
          <SearchButton />
          <span class="grow desk" />
          <Uploads />
          <AccountButton />
        </header>
        <Show when={!isOnline()}>
          <p class="strip-msg" role="status">
            <Icon name="offline" />
            {texts().offline}
          </p>
        </Show>
        <div class="sheetbox">
          <main class="main">{props.children}</main>
          <DropZone />
        </div>
        <Tabs />
      </div>
    </div>
  );
}

function PageLink(props: { page: string; icon: IconName; name: string }) {
  const isHere = () => address().steps[0] === props.page;
  createEffect(() => isHere() && (document.title = `${props.name} · Larder`));
  return (
    <a
      class="nav"
      classList={{ on: isHere() }}
      aria-current={isHere() ? "page" : undefined}
      href={to(props.page)}
    >
      <Icon name={props.icon} />
      <span class="grow clip">{props.name}</span>
    </a>
  );
}

function ProjectLink(props: { id: string; name: string }) {
  const isHere = () => address().steps[0] === "p" && [props.id, props.name].includes(address().steps[1]!);
  return (
    <a
      class="nav"
      classList={{ on: isHere() }}
      aria-current={isHere() ? "page" : undefined}
      href={toFolder(props.name, "")}
      {...dropHandlers(() => ({ key: props.id, project: props.id, path: "", name: props.name }))}
    >
      <Icon name="folder" class="kind-folder" />
      <span class="grow clip">{props.name}</span>
    </a>
  );
}

function AccountButton() {
  const user = () => me()!.user;
  const commands = () => [
    { name: texts().settings, icon: "settings" as const, run: () => go(to("settings")) },
    { name: texts().phone, icon: "phone" as const, run: () => go(to("phone")) },
    { name: texts().keys, icon: "laptop" as const, key: "?", run: showKeys },
    { name: texts().logOut, icon: "right" as const, run: () => attempt(logOut) },
  ];
  return (
    <button
      class="me"
      data-initials={user().slice(0, 2).toUpperCase()}
      aria-label={texts().account(user())}
      onClick={(event) => openMenu(event, texts().account(user()), commands())}
    ></button>
  );
}
