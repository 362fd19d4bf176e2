// Lists all keys.

import { For } from "solid-js";
import { Dialog } from "../parts/dialog";
import { attempt } from "../parts/messages";
import { hasLetters } from "../parts/shortcuts";
import { changePreferences } from "../settings/preferences";
import { words } from "../words";
import "../parts/card.css";
import "./keys-dialog.css";

/** What keys do, with the keys that do it. */
const texts = words({
  en: {
    title: "Keys",
    letters: "Single letters are commands",
    keys: [
      ["Move", "↑ ↓", "Home", "End"],
      ["Jump to a name", "' a…z"],
      ["Open", "Enter"],
      ["Folder above", "Backspace"],
      ["Preview", "Space"],
      ["Select", "Shift ↑↓", "Ctrl A"],
      ["Select none, close", "Esc"],
      ["All commands", "Shift F10"],
      ["Rename", "F2"],
      ["Delete", "Del"],
      ["Copy, cut, paste", "Ctrl C X V"],
      ["Undo", "Ctrl Z"],
      ["Search", "/", "Ctrl K"],
      ["Look back", "H", "← →"],
      ["New folder", "N"],
      ["Add files", "U"],
      ["Share", "S"],
      ["Move to …", "M"],
      ["Details", "I"],
      ["Wall or list", "V"],
      ["Files, Recent, Devices", "G F", "G R", "G D"],
      ["This list", "?"],
    ],
  },
  de: {
    title: "Tasten",
    letters: "Einzelne Buchstaben sind Befehle",
    keys: [
      ["Bewegen", "↑ ↓", "Pos1", "Ende"],
      ["Zu einem Namen", "' a…z"],
      ["Öffnen", "Enter"],
      ["Ordner darüber", "Rücktaste"],
      ["Vorschau", "Leertaste"],
      ["Auswählen", "Umschalt ↑↓", "Strg A"],
      ["Abwählen, schließen", "Esc"],
      ["Alle Befehle", "Umschalt F10"],
      ["Umbenennen", "F2"],
      ["Löschen", "Entf"],
      ["Kopieren, ausschneiden, einfügen", "Strg C X V"],
      ["Rückgängig", "Strg Z"],
      ["Suchen", "/", "Strg K"],
      ["Zurückblicken", "H", "← →"],
      ["Neuer Ordner", "N"],
      ["Dateien hinzufügen", "U"],
      ["Teilen", "S"],
      ["Verschieben nach …", "M"],
      ["Details", "I"],
      ["Bilderwand oder Liste", "V"],
      ["Dateien, Zuletzt, Geräte", "G F", "G R", "G D"],
      ["Diese Liste", "?"],
    ],
  },
});

export function KeysDialog(props: { onClose: () => void }) {
  return (
    <Dialog title={texts().title} isBig onClose={props.onClose}>
      <dl class="keys">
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
        <span class="grow">{texts().letters}</span>
        <button
          class="switch"
          role="switch"
          aria-checked={hasLetters()}
          onClick={() => attempt(() => changePreferences({ letter_keys: !hasLetters() }))}
        />
      </label>
    </Dialog>
  );
}
