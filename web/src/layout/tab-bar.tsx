// The tabs of a phone. In their middle is *Add*, which offers what the page can add.

import { For, Show, createEffect, createSignal, onCleanup } from "solid-js";
import { address, to } from "../address";
import { Icon, type IconName } from "../parts/icon";
import { openMenu, type Command } from "../parts/menu";
import { words } from "../words";

const texts = words({
  en: {
    tabs: "Places",
    recent: "Recent",
    files: "Files",
    add: "Add",
    devices: "Devices",
    deleted: "Deleted",
  },
  de: {
    tabs: "Orte",
    recent: "Zuletzt",
    files: "Dateien",
    add: "Hinzufügen",
    devices: "Geräte",
    deleted: "Gelöscht",
  },
});

interface Tab {
  name: string;
  icon: IconName;
  /** The first step of its address. */
  page: string;
}

const [additions, setAdditions] = createSignal<Command[]>([]);

/** Offers what the page can add, as long as it is shown. */
export function offerAdditions(commands: () => Command[]) {
  createEffect(() => setAdditions(commands()));
  onCleanup(() => setAdditions([]));
}

export function Tabs() {
  const before = (): Tab[] => [
    { name: texts().recent, icon: "clock", page: "recent" },
    { name: texts().files, icon: "folder", page: "p" },
  ];
  const after = (): Tab[] => [
    { name: texts().devices, icon: "laptop", page: "devices" },
    { name: texts().deleted, icon: "trash", page: "deleted" },
  ];
  return (
    <nav class="tabs phone" aria-label={texts().tabs}>
      <For each={before()}>{(tab) => <TabLink {...tab} />}</For>
      <Show when={additions().length > 0} fallback={<span />}>
        <button
          class="add"
          aria-label={texts().add}
          onClick={(event) => openMenu(event, texts().add, additions())}
        >
          <Icon name="add" />
        </button>
      </Show>
      <For each={after()}>{(tab) => <TabLink {...tab} />}</For>
    </nav>
  );
}

function TabLink(props: Tab) {
  const isHere = () => address().steps[0] === props.page;
  return (
    <a
      href={props.page === "p" ? to() : to(props.page)}
      classList={{ on: isHere() }}
      aria-current={isHere() ? "page" : undefined}
    >
      <Icon name={props.icon} />
      {props.name}
    </a>
  );
}
