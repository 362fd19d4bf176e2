// The *Add a phone* page. One QR code logs in the phone's browser, and another logs in the Nextcloud apps.

import { Show, createSignal, onCleanup } from "solid-js";
import { Problem, api } from "../api/client";
import type { Schemas } from "../api/types";
import { createAppPassword } from "../devices/devices";
import { Card } from "../components/card";
import { CopyField } from "../components/copy-field";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import QrCode from "../settings/qr";
import "../settings/settings.css";
import { featureTexts } from "../i18n/features";
import { serverUrl } from "../sharing/address";
import { AddressWarning } from "../sharing/address-warning";
import "./phone.css";

/** How often to check whether the phone has logged in. */
const POLL_MS = 1500;

const texts = () => featureTexts().phone.page;

export default function PhonePage() {
  return (
    <>
      <header class="page-header">
        <h1>{texts().title}</h1>
      </header>
      <div class="body phone-page">
        <AddressWarning />
        <div class="cols">
          <BrowserCard baseUrl={serverUrl()} />
          <AppCard baseUrl={serverUrl()} />
        </div>
      </div>
    </>
  );
}

function BrowserCard(props: { baseUrl: string }) {
  const [link, setLink] = createSignal<Schemas["CreatedLoginLink"]>();
  const [outcome, setOutcome] = createSignal("");
  const timer = setInterval(poll, POLL_MS);
  onCleanup(() => clearInterval(timer));

  async function create() {
    setLink(await api.post("/api/auth/links"));
    setOutcome("");
  }

  async function poll() {
    const current = link();
    if (!current) return;
    const latest = await api
      .get("/api/auth/links/{id}", { params: { id: current.id } })
      .catch((problem: Problem) => (problem.status === 404 ? undefined : current));
    if (link() !== current || latest?.used === false) return;
    setLink(undefined);
    setOutcome(latest ? texts().loggedIn(latest.address ?? "") : texts().ended);
  }

  const url = () => `${props.baseUrl}/#${new URLSearchParams({ user: me()!.user, secret: link()!.secret })}`;
  return (
    <Card title={texts().browser} note={texts().browserNote}>
      <li>
        <p role="status">{link() ? texts().scan : outcome()}</p>
        <Show when={link()} fallback={<StartButton name={texts().show} run={create} />}>
          <QrCode text={url()} label={texts().browser} />
          <CopyField label={texts().address} text={url()} />
        </Show>
      </li>
    </Card>
  );
}

function AppCard(props: { baseUrl: string }) {
  const [password, setPassword] = createSignal("");
  const create = async () => void setPassword(await createAppPassword(texts().phone));
  // This is the format of the QR code that Nextcloud's settings show for an app password.
  const text = () => `nc://login/user:${me()!.user}&password:${password()}&server:${props.baseUrl}`;
  return (
    <Card title={texts().app} note={texts().appNote}>
      <li>
        <Show when={password()} fallback={<StartButton name={texts().create} run={create} />}>
          <p>{texts().appScan}</p>
          <QrCode text={text()} label={texts().app} />
          <CopyField label={texts().address} text={props.baseUrl} />
          <CopyField label={texts().password} text={password()} />
        </Show>
      </li>
    </Card>
  );
}

function StartButton(props: { name: string; run: () => Promise<void> }) {
  return (
    <button class="btn" onClick={() => attempt(props.run)}>
      {props.name}
    </button>
  );
}
