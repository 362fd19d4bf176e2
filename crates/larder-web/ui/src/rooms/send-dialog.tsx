// Offers a file or folder of a project in a room. The server has it, so nothing is uploaded.

import { createSignal } from "solid-js";
import { go, to } from "../address";
import "../parts/card.css";
import { Dialog, openDialog } from "../parts/dialog";
import { words } from "../words";
import { connection, room } from "./room";
import { offerFromDrive } from "./sending";

const texts = words({
  en: {
    title: (name: string) => `Send “${name}”`,
    about: "You get a code and a link for a room. All who have one can download it, without an account.",
    inRoom: (number: string) => `All in room ${number} can download it.`,
    stays: "It stays there when I leave, until the room ends",
    send: "Send",
  },
  de: {
    title: (name) => `„${name}“ senden`,
    about: "Du bekommst einen Code und einen Link für einen Raum. Wer sie hat, kann es ohne Konto laden.",
    inRoom: (number) => `Alle in Raum ${number} können es laden.`,
    stays: "Es bleibt dort, wenn ich gehe, bis der Raum endet",
    send: "Senden",
  },
});

export function openSendDialog(project: string, entry: { name: string; path: string }) {
  const [stays, setStays] = createSignal(false);
  const open = connection() === "ended" ? undefined : room();
  openDialog((close) => (
    <Dialog title={texts().title(entry.name)} onClose={close}>
      <p class="dim">{open ? texts().inRoom(open.code.room) : texts().about}</p>
      <label class="row">
        <span class="grow">{texts().stays}</span>
        <button class="switch" role="switch" aria-checked={stays()} onClick={() => setStays(!stays())} />
      </label>
      <div class="row end">
        <button
          class="btn cta"
          autofocus
          onClick={() => {
            close();
            offerFromDrive(project, entry.path, stays());
            go(to("rooms"));
          }}
        >
          {texts().send}
        </button>
      </div>
    </Dialog>
  ));
}
