// The field above each page, which opens the search. `/` and Ctrl K do the same.

import { onCleanup, onMount } from "solid-js";
import { openDialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { shortcutOf } from "../parts/shortcuts";
import { words } from "../words";

const texts = words({ en: { search: "Search everything" }, de: { search: "Alles durchsuchen" } });

const dialog = () => import("./search-dialog");

/** The first files come first, in milliseconds. */
const patience = 1000;

function open() {
  attempt(async () => {
    const { SearchDialog } = await dialog();
    openDialog((close) => <SearchDialog onClose={close} />);
  });
}

function onKeyDown(event: KeyboardEvent) {
  const hasControl = event.ctrlKey || event.metaKey;
  const isAsked = hasControl ? event.key === "k" : shortcutOf(event) === "/";
  if (!isAsked || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  open();
}

export function SearchButton() {
  onMount(() => {
    addEventListener("keydown", onKeyDown);
    // Loaded ahead, so that no letter is lost that the user types at once.
    setTimeout(() => void dialog().catch(() => {}), patience);
  });
  onCleanup(() => removeEventListener("keydown", onKeyDown));
  return (
    <button class="input search" onClick={open}>
      <Icon name="search" />
      <span class="grow clip">{texts().search}</span>
      <kbd class="desk">/</kbd>
    </button>
  );
}
