// The search box in the top bar, which opens the search dialog. `/` and Ctrl K open it too.

import { onCleanup, onMount } from "solid-js";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { shortcutOf } from "../components/shortcuts";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().layout.searchButton;

const loadDialog = () => import("./search-dialog");

/** The delay before preloading the dialog, which lets the file list load first. */
const PRELOAD_DELAY_MS = 1000;

function open() {
  attempt(async () => {
    const { SearchDialog } = await loadDialog();
    openDialog((close) => <SearchDialog onClose={close} />);
  });
}

function onKeyDown(event: KeyboardEvent) {
  const hasControl = event.ctrlKey || event.metaKey;
  const isShortcut = hasControl ? event.key === "k" : shortcutOf(event) === "/";
  if (!isShortcut || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  open();
}

export function SearchButton() {
  onMount(() => {
    addEventListener("keydown", onKeyDown);
    // Preload the dialog, so that no keystrokes are lost if the user starts typing immediately.
    setTimeout(() => void loadDialog().catch(() => {}), PRELOAD_DELAY_MS);
  });
  onCleanup(() => removeEventListener("keydown", onKeyDown));
  return (
    <button class="input search" onClick={open}>
      <Icon name="search" />
      <span class="grow truncate">{texts().search}</span>
      <kbd class="desktop-only">/</kbd>
    </button>
  );
}
