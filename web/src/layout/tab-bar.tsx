// The tab bar on phones. The *Add* button in the middle offers the current page's add commands.

import { For, Show, createEffect, createSignal, onCleanup } from "solid-js";
import { route, pageUrl } from "../router";
import { Icon, type IconName } from "../components/icon";
import { openMenu, type Command } from "../components/menu";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().layout.tabs;

interface Tab {
  name: string;
  icon: IconName;
  /** The first path segment of the tab's URL. */
  page: string;
}

const [addCommands, setAddCommands] = createSignal<Command[]>([]);

/** Provides the commands of the *Add* button while the calling component is mounted. */
export function provideAddCommands(commands: () => Command[]) {
  createEffect(() => setAddCommands(commands()));
  onCleanup(() => setAddCommands([]));
}

export function TabBar() {
  const leftTabs = (): Tab[] => [
    { name: texts().recent, icon: "clock", page: "recent" },
    { name: texts().files, icon: "folder", page: "p" },
  ];
  const rightTabs = (): Tab[] => [
    { name: coreTexts().photos.title, icon: "image", page: "photos" },
    { name: texts().deleted, icon: "trash", page: "deleted" },
  ];
  return (
    <nav class="tabs phone-only" aria-label={texts().tabs}>
      <For each={leftTabs()}>{(tab) => <TabLink {...tab} />}</For>
      <Show when={addCommands().length > 0} fallback={<span />}>
        <button
          class="add"
          aria-label={texts().add}
          onClick={(event) => openMenu(event, texts().add, addCommands())}
        >
          <Icon name="add" />
        </button>
      </Show>
      <For each={rightTabs()}>{(tab) => <TabLink {...tab} />}</For>
    </nav>
  );
}

function TabLink(props: Tab) {
  const isCurrent = () => route().segments[0] === props.page;
  return (
    <a
      href={props.page === "p" ? pageUrl() : pageUrl(props.page)}
      classList={{ on: isCurrent() }}
      aria-current={isCurrent() ? "page" : undefined}
    >
      <Icon name={props.icon} />
      {props.name}
    </a>
  );
}
