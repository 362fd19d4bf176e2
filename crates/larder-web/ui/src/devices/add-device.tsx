// How to use the files elsewhere: one way for each kind of program, with what to copy to it.

import { For, Show, createEffect, createSignal, onCleanup, type JSX } from "solid-js";
import { go, to } from "../address";
import type { Token } from "../api/types";
import { Copied } from "../parts/copied";
import { Dialog } from "../parts/dialog";
import { Icon, type IconName } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { me } from "../session/session";
import { words } from "../words";
import "./add-device.css";
import { loadTokens, makePassword, serverAddress, tokens } from "./devices";

/** How often the page looks whether the new device has logged in. */
const lookAgainAfter = 3000;

const texts = words({
  en: {
    title: "Add a device",
    linux: "Linux computer with Larder",
    linuxNote: "All files in a folder, also without a connection",
    linuxHow: "Run this in a terminal. It asks for your name and password, and shows your files in ~/Shared.",
    command: "command",
    waiting: "This page notices when the computer has logged in.",
    phone: "Phone or tablet",
    phoneNote: "In its browser, or with the app of Nextcloud",
    phoneHow: "Add a phone",
    windows: "Windows",
    windowsNote: "As a drive in the Explorer",
    windowsHow:
      "In the Explorer: This PC › Map network drive. Enter this address, your name and the password.",
    tls: "Windows needs an address with https://, which this page does not have.",
    mac: "Mac",
    macNote: "In the Finder",
    macHow: "In the Finder: Go › Connect to Server. Enter this address, your name and the password.",
    gnome: "File manager of Linux",
    gnomeNote: "GNOME and others, without Larder",
    gnomeHow: "In Files: Network › Connect to Server. Enter this address and the password.",
    other: "Another program",
    otherNote: "Anything that speaks WebDAV",
    otherHow: "Enter this address, your name and the password.",
    address: "address",
    name: "name",
    password: "password",
    make: "Make a password for it",
    once: "Shown only now. It stays in the list of app passwords, where you can end it.",
    here: (name: string) => `“${name}” can use your files now`,
  },
  de: {
    title: "Gerät hinzufügen",
    linux: "Linux-Computer mit Larder",
    linuxNote: "Alle Dateien in einem Ordner, auch ohne Verbindung",
    linuxHow:
      "Führe das in einem Terminal aus. Es fragt nach Name und Passwort und zeigt deine Dateien in ~/Shared.",
    command: "Befehl",
    waiting: "Diese Seite merkt, wenn sich der Computer angemeldet hat.",
    phone: "Telefon oder Tablet",
    phoneNote: "Im Browser oder mit der App von Nextcloud",
    phoneHow: "Telefon hinzufügen",
    windows: "Windows",
    windowsNote: "Als Laufwerk im Explorer",
    windowsHow: "Im Explorer: Dieser PC › Netzlaufwerk verbinden. Gib Adresse, Namen und Passwort ein.",
    tls: "Windows braucht eine Adresse mit https://, und diese Seite hat keine.",
    mac: "Mac",
    macNote: "Im Finder",
    macHow:
      "Im Finder: Gehe zu › Mit Server verbinden. Gib diese Adresse, deinen Namen und das Passwort ein.",
    gnome: "Dateimanager von Linux",
    gnomeNote: "GNOME und andere, ohne Larder",
    gnomeHow: "In Dateien: Netzwerk › Mit Server verbinden. Gib diese Adresse und das Passwort ein.",
    other: "Ein anderes Programm",
    otherNote: "Alles, was WebDAV spricht",
    otherHow: "Gib diese Adresse, deinen Namen und das Passwort ein.",
    address: "Adresse",
    name: "Name",
    password: "Passwort",
    make: "Passwort dafür machen",
    once: "Nur jetzt zu sehen. Es steht in der Liste der App-Passwörter, wo du es beenden kannst.",
    here: (name) => `„${name}“ kommt jetzt an deine Dateien`,
  },
});

export function AddDevice(props: { onClose: () => void }) {
  const webDav = `${serverAddress}/dav/`;
  const isPlain = location.protocol === "http:";
  onCleanup(noticeNewDevices());
  return (
    <Dialog title={texts().title} onClose={props.onClose} isBig>
      <div class="ways">
        <Way icon="laptop" name={texts().linux} note={texts().linuxNote} isOpen>
          <p>{texts().linuxHow}</p>
          <Copied label={texts().command} text={`larder mount ${serverAddress}`} />
          <small class="dim">{texts().waiting}</small>
        </Way>
        <Way icon="phone" name={texts().phone} note={texts().phoneNote}>
          <button class="btn" onClick={() => (props.onClose(), go(to("phone")))}>
            {texts().phoneHow}
          </button>
        </Way>
        <Way icon="screen" name={texts().windows} note={texts().windowsNote}>
          <Show when={!isPlain} fallback={<p class="warn">{texts().tls}</p>}>
            <WebDav how={texts().windowsHow} address={webDav} for={texts().windows} />
          </Show>
        </Way>
        <Way icon="laptop" name={texts().mac} note={texts().macNote}>
          <WebDav how={texts().macHow} address={webDav} for={texts().mac} />
        </Way>
        <Way icon="folder" name={texts().gnome} note={texts().gnomeNote}>
          <WebDav how={texts().gnomeHow} address={gnomeAddress(webDav)} for={texts().gnome} />
        </Way>
        <Way icon="settings" name={texts().other} note={texts().otherNote}>
          <WebDav how={texts().otherHow} address={webDav} for={texts().other} />
        </Way>
      </div>
    </Dialog>
  );
}

interface WayProps {
  icon: IconName;
  name: string;
  note: string;
  isOpen?: boolean;
  children: JSX.Element;
}

/** Of all ways, one is open: they have the same `name`. */
function Way(props: WayProps) {
  return (
    <details name="way" open={props.isOpen}>
      <summary>
        <Icon name={props.icon} class="dim" />
        <span class="grow">
          <span class="strong">{props.name}</span>
          <br />
          <small class="dim">{props.note}</small>
        </span>
        <Icon name="down" small class="dim" />
      </summary>
      <div class="stack">{props.children}</div>
    </details>
  );
}

function WebDav(props: { how: string; address: string; for: string }) {
  const [password, setPassword] = createSignal<string>();
  const user = () => me()!.user;
  const rows = () => [
    [texts().address, props.address],
    [texts().name, user()],
  ];
  return (
    <>
      <p>{props.how}</p>
      <For each={rows()}>{([label, text]) => <Copied label={label!} text={text!} />}</For>
      <Show
        when={password()}
        fallback={
          <button
            class="btn"
            type="button"
            onClick={() => attempt(async () => void setPassword(await makePassword(props.for)))}
          >
            <Icon name="lock" />
            {texts().make}
          </button>
        }
      >
        {(password) => (
          <>
            <Copied label={texts().password} text={password()} />
            <small class="dim">{texts().once}</small>
          </>
        )}
      </Show>
    </>
  );
}

/** `http://host/dav/` becomes `dav://anna@host/dav/`, and `https` becomes `davs`. */
function gnomeAddress(address: string): string {
  return address.replace(/^http(s?):\/\//, `dav$1://${encodeURIComponent(me()!.user)}@`);
}

/** Reports devices that log in from now on. Returns a function that ends this. */
function noticeNewDevices(): () => void {
  /** The ids of those that were there before; `undefined` until they are loaded. */
  let known: string[] | undefined;
  createEffect(() => (known ??= tokens()?.map((token) => token.id)));
  const timer = setInterval(async () => {
    await loadTokens().catch(() => {});
    const isNew = (token: Token) => token.kind === "device" && known && !known.includes(token.id);
    tokens()
      ?.filter(isNew)
      .forEach((token) => report(texts().here(token.name)));
    known = tokens()?.map((token) => token.id);
  }, lookAgainAfter);
  return () => clearInterval(timer);
}
