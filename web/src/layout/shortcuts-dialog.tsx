// Lists all keyboard shortcuts.

import { For } from "solid-js";
import { Dialog } from "../components/dialog";
import { attempt } from "../components/toasts";
import { letterShortcutsEnabled } from "../components/shortcuts";
import { changePreferences } from "../settings/preferences";
import { featureTexts } from "../i18n/features";
import "../components/card.css";
import "./shortcuts-dialog.css";

const texts = () => featureTexts().shortcuts.dialog;

export function ShortcutsDialog(props: { onClose: () => void }) {
  return (
    <Dialog title={texts().title} isWide onClose={props.onClose}>
      <dl class="shortcuts">
        <For each={texts().keys}>
          {([name, ...keys]) => (
            <div class="row">
              <dt class="grow">{name}</dt>
              <dd class="row">
                <For each={keys}>{(key) => <kbd>{key}</kbd>}</For>
              </dd>
            </div>
          )}
        </For>
      </dl>
      <label class="row strong">
        <span class="grow">{texts().letterShortcuts}</span>
        <button
          class="switch"
          role="switch"
          aria-checked={letterShortcutsEnabled()}
          onClick={() => attempt(() => changePreferences({ letter_keys: !letterShortcutsEnabled() }))}
        />
      </label>
    </Dialog>
  );
}
