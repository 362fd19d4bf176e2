// Add a phone: one QR code logs its browser in, and another one the apps of Nextcloud.

import { Show, createSignal, onCleanup } from "solid-js";
import { Problem, call } from "../api/call";
import type { Schemas } from "../api/types";
import { makePassword, serverAddress } from "../devices/devices";
import { Card } from "../parts/card";
import { Copied } from "../parts/copied";
import { attempt } from "../parts/messages";
import { me, server } from "../session/session";
import QrCode, { isThisMachine } from "../settings/qr";
import "../settings/settings.css";
import { words } from "../words";
import "./phone.css";

/** How often the page looks whether the phone has logged in, in milliseconds. */
const lookAgainAfter = 1500;

const texts = words({
  en: {
    title: "Add a phone",
    local: (host: string) =>
      `A phone cannot reach ${host}: that address means this computer. Start the server with ` +
      "“larder up --listen 0.0.0.0”, and open this page at the address that it prints.",
    browser: "In its browser",
    browserNote: "Nothing to install, and no password to type",
    show: "Show a code",
    scan: "Scan this with the camera. It works once, for 10 minutes. Anyone who scans it gets your files.",
    isIn: (address: string) => `The phone at ${address} is logged in. You can log it out in the settings.`,
    ended: "The code has ended.",
    app: "In the app of Nextcloud",
    appNote: "It can send new photos by itself",
    make: "Make a password for it",
    appScan: "In the app, choose “Log in” and scan this. It works until you remove “Phone” under Devices.",
    phone: "Phone",
    address: "address",
    password: "password",
  },
  de: {
    title: "Telefon hinzufügen",
    local: (host) =>
      `Ein Telefon erreicht ${host} nicht: Diese Adresse meint diesen Computer. Starte den Server mit ` +
      "„larder up --listen 0.0.0.0“, und öffne diese Seite unter der Adresse, die er nennt.",
    browser: "In seinem Browser",
    browserNote: "Nichts zu installieren, kein Passwort zu tippen",
    show: "Code zeigen",
    scan: "Scanne das mit der Kamera. Es gilt einmal, für 10 Minuten. Wer es scannt, kommt an deine Dateien.",
    isIn: (address) => `Das Telefon unter ${address} ist angemeldet. In den Einstellungen meldest du es ab.`,
    ended: "Der Code gilt nicht mehr.",
    app: "In der App von Nextcloud",
    appNote: "Sie kann neue Fotos selbst senden",
    make: "Passwort dafür machen",
    appScan: "Wähle in der App „Anmelden“ und scanne das. Es gilt, bis du „Telefon“ unter Geräte entfernst.",
    phone: "Telefon",
    address: "Adresse",
    password: "Passwort",
  },
});

export default function PhonePage() {
  const address = server()?.public_url ?? serverAddress;
  const { hostname } = new URL(address);
  return (
    <>
      <header class="head">
        <h1>{texts().title}</h1>
      </header>
      <div class="body phones">
        <Show when={isThisMachine(address)}>
          <p class="strip-msg">{texts().local(hostname)}</p>
        </Show>
        <div class="cols">
          <BrowserCard address={address} />
          <AppCard address={address} />
        </div>
      </div>
    </>
  );
}

function BrowserCard(props: { address: string }) {
  const [link, setLink] = createSignal<Schemas["CreatedLogInLink"]>();
  const [outcome, setOutcome] = createSignal("");
  const timer = setInterval(look, lookAgainAfter);
  onCleanup(() => clearInterval(timer));

  async function make() {
    setLink(await call<Schemas["CreatedLogInLink"]>("POST", "/api/auth/links"));
    setOutcome("");
  }

  async function look() {
    const shown = link();
    if (!shown) return;
    const now = await call<Schemas["LogInLinkEntry"]>("GET", `/api/auth/links/${shown.id}`).catch(
      (problem: Problem) => (problem.status === 404 ? undefined : shown),
    );
    if (link() !== shown || now?.used === false) return;
    setLink(undefined);
    setOutcome(now ? texts().isIn(now.address ?? "") : texts().ended);
  }

  const url = () => `${props.address}/#${new URLSearchParams({ user: me()!.user, secret: link()!.secret })}`;
  return (
    <Card title={texts().browser} note={texts().browserNote}>
      <li>
        <p role="status">{link() ? texts().scan : outcome()}</p>
        <Show when={link()} fallback={<Start name={texts().show} run={make} />}>
          <QrCode text={url()} label={texts().browser} />
          <Copied label={texts().address} text={url()} />
        </Show>
      </li>
    </Card>
  );
}

function AppCard(props: { address: string }) {
  const [password, setPassword] = createSignal("");
  const make = async () => void setPassword(await makePassword(texts().phone));
  // Source: Nextcloud, the QR code of an app password in its settings.
  const text = () => `nc://login/user:${me()!.user}&password:${password()}&server:${props.address}`;
  return (
    <Card title={texts().app} note={texts().appNote}>
      <li>
        <Show when={password()} fallback={<Start name={texts().make} run={make} />}>
          <p>{texts().appScan}</p>
          <QrCode text={text()} label={texts().app} />
          <Copied label={texts().address} text={props.address} />
          <Copied label={texts().password} text={password()} />
        </Show>
      </li>
    </Card>
  );
}

function Start(props: { name: string; run: () => Promise<void> }) {
  return (
    <button class="btn" onClick={() => attempt(props.run)}>
      {props.name}
    </button>
  );
}
