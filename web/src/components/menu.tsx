// A command menu, shown below a button or at the pointer, or as a bottom sheet on phones. Keyboard handling
// follows the menu pattern of the W3C ARIA Authoring Practices.

import { For, Show, createSignal, onMount, type JSX } from "solid-js";
import { displayName } from "../files/paths";
import { isPhone } from "./screen";
import { Icon, type IconName } from "./icon";

export interface Command {
  name: string;
  icon: IconName;
  run: () => void;
  /** The keyboard shortcut. */
  key?: string;
  isDangerous?: boolean;
}

interface OpenMenu {
  label: string;
  commands: Command[];
  x: number;
  y: number;
  opener: Element | null;
}

const [menu, setMenu] = createSignal<OpenMenu>();

/** Opens a menu where `event` occurred: below the button, or at the pointer. */
export function openMenu(event: MouseEvent, label: string, commands: Command[]) {
  event.preventDefault();
  event.stopPropagation();
  const isAtPointer = event.type === "contextmenu" && event.clientX > 0;
  const box = (event.currentTarget as Element).getBoundingClientRect();
  const [x, y] = isAtPointer ? [event.clientX, event.clientY] : [box.right, box.bottom + 4];
  setMenu({ label, commands, x, y, opener: document.activeElement });
}

/** Renders the menu opened by `openMenu`. The app has exactly one host. */
export function MenuHost() {
  return (
    <Show when={menu()} keyed>
      {(open) => (
        <section aria-label={open.label}>
          <Menu {...open} />
        </section>
      )}
    </Show>
  );
}

function Menu(props: OpenMenu): JSX.Element {
  let list!: HTMLUListElement;
  onMount(() => {
    list.showPopover();
    const { width, height } = list.getBoundingClientRect();
    const isSheet = isPhone();
    if (!isSheet) {
      const left = props.x + width > innerWidth ? props.x - width : props.x;
      list.style.left = `${Math.max(8, left)}px`;
      list.style.top = `${Math.max(8, Math.min(props.y, innerHeight - height - 8))}px`;
    }
    focus(0);
  });

  function close() {
    setMenu(undefined);
    (props.opener as HTMLElement | null)?.focus?.();
  }

  function choose(command: Command) {
    close();
    command.run();
  }

  function focus(index: number) {
    const items = list.querySelectorAll("button");
    items[(index + items.length) % items.length]?.focus();
  }

  function onKeyDown(event: KeyboardEvent) {
    event.stopPropagation();
    const items = [...list.querySelectorAll("button")];
    const current = items.indexOf(document.activeElement as HTMLButtonElement);
    const targets: Record<string, number> = {
      ArrowDown: current + 1,
      ArrowUp: current - 1,
      Home: 0,
      End: -1,
    };
    const target = targets[event.key] ?? findByFirstLetter(items, current, event.key);
    if (event.key === "Escape" || event.key === "Tab") close();
    else if (target !== undefined) focus(target);
    else return;
    event.preventDefault();
  }

  return (
    <ul
      ref={list}
      class="menu"
      role="menu"
      popover="auto"
      aria-label={props.label}
      data-title={displayName(props.label)}
      onClick={(event) => event.target === list && close()}
      onKeyDown={onKeyDown}
      onToggle={(event) => event.newState === "closed" && menu()?.commands === props.commands && close()}
    >
      <For each={props.commands}>
        {(command) => (
          <li role="none">
            <button
              role="menuitem"
              tabindex="-1"
              classList={{ danger: command.isDangerous }}
              onClick={() => choose(command)}
            >
              <Icon name={command.icon} />
              <span class="grow">{command.name}</span>
              <Show when={command.key}>
                <kbd class="desktop-only">{command.key}</kbd>
              </Show>
            </button>
          </li>
        )}
      </For>
    </ul>
  );
}

/** Returns the index of the next item whose name starts with the typed letter. */
function findByFirstLetter(items: HTMLButtonElement[], current: number, key: string): number | undefined {
  if (key.length !== 1 || key === " ") return undefined;
  const names = items.map((item) => item.textContent?.trim().toLowerCase() ?? "");
  const order = names.map((_, step) => (current + 1 + step) % names.length);
  return order.find((index) => names[index]?.startsWith(key.toLowerCase()));
}
