// Log-ins with a code of an authenticator app beside the password.

import { For, Show, Suspense, createSignal, lazy } from "solid-js";
import { call } from "../api/call";
import type { Schemas } from "../api/types";
import { Copied } from "../parts/copied";
import { copy } from "../parts/copy";
import { Dialog, openDialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { report } from "../parts/messages";
import { ProofFields, callWithProof } from "../session/proof";
import { loadMe, me } from "../session/session";
import { words } from "../words";
import "./settings.css";

const QrCode = lazy(() => import("./qr"));

const texts = words({
  en: {
    title: "Log in with a code",
    note: "With an authenticator app on your phone, a stolen password is not enough.",
    on: "On",
    turnOn: "Turn on",
    turnOff: "Turn off",
    next: "Next",
    scan: "Scan this with an authenticator app, or type the secret there:",
    qr: "QR code for the authenticator app",
    secret: "secret",
    code: "The code that the app shows now",
    keep: "Keep these codes. Each logs you in once without the phone. Nothing shows them again.",
    copy: "Copy all",
    copied: "Copied the codes",
    done: "Done",
    off: "You log in without a code again",
  },
  de: {
    title: "Mit Code anmelden",
    note: "Mit einer Authenticator-App auf deinem Telefon reicht ein gestohlenes Passwort nicht.",
    on: "An",
    turnOn: "Einschalten",
    turnOff: "Ausschalten",
    next: "Weiter",
    scan: "Scanne das mit einer Authenticator-App, oder gib dort das Geheimnis ein:",
    qr: "QR-Code für die Authenticator-App",
    secret: "Geheimnis",
    code: "Der Code, den die App jetzt zeigt",
    keep: "Bewahre diese Codes auf. Jeder meldet dich einmal ohne Telefon an. Nichts zeigt sie noch einmal.",
    copy: "Alle kopieren",
    copied: "Codes kopiert",
    done: "Fertig",
    off: "Du meldest dich wieder ohne Code an",
  },
});

export function SecondFactorRow() {
  const isOn = () => me()!.totp;
  const change = () =>
    openDialog((close) => (isOn() ? <TurnOff onClose={close} /> : <TurnOn onClose={close} />));
  return (
    <li>
      <span class="grow">
        {texts().title}
        <br />
        <small class="dim">{texts().note}</small>
      </span>
      <Show when={isOn()}>
        <span class="tag ok">{texts().on}</span>
      </Show>
      <button class="btn" aria-label={`${texts().title}: ${action(isOn())}`} onClick={change}>
        {action(isOn())}
      </button>
    </li>
  );
}

function action(isOn: boolean): string {
  return isOn ? texts().turnOff : texts().turnOn;
}

function TurnOff(props: { onClose: () => void }) {
  async function end(field: (name: string) => string) {
    await callWithProof("DELETE", "/api/auth/totp", field);
    await loadMe();
    props.onClose();
    report(texts().off);
  }
  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Form button={texts().turnOff} onSend={end}>
        <ProofFields />
      </Form>
    </Dialog>
  );
}

/** Three steps: the password, the secret with the first code, and the codes for a lost phone. */
function TurnOn(props: { onClose: () => void }) {
  const [secret, setSecret] = createSignal<Schemas["NewTotp"]>();
  const [codes, setCodes] = createSignal<string[]>();

  async function begin(field: (name: string) => string) {
    setSecret(await callWithProof<Schemas["NewTotp"]>("POST", "/api/auth/totp", field));
  }

  async function confirm(field: (name: string) => string) {
    const body = { code: field("first").replaceAll(" ", "") };
    const made = await call<Schemas["RecoveryCodes"]>("POST", "/api/auth/totp/confirm", { body });
    setCodes(made.recovery_codes);
    await loadMe();
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Show when={!secret()}>
        <Form button={texts().next} onSend={begin}>
          <ProofFields />
        </Form>
      </Show>
      <Show when={!codes() && secret()}>
        {(secret) => (
          <Form button={texts().turnOn} onSend={confirm}>
            <p>{texts().scan}</p>
            <Suspense>
              <QrCode text={secret().uri} label={texts().qr} />
            </Suspense>
            <Copied label={texts().secret} text={secret().secret} />
            <Field
              label={texts().code}
              name="first"
              autocomplete="one-time-code"
              inputmode="numeric"
              required
              autofocus
            />
          </Form>
        )}
      </Show>
      <Show when={codes()}>{(codes) => <RecoveryCodes codes={codes()} onClose={props.onClose} />}</Show>
    </Dialog>
  );
}

function RecoveryCodes(props: { codes: string[]; onClose: () => void }) {
  return (
    <>
      <p>{texts().keep}</p>
      <ul class="recovery">
        <For each={props.codes}>
          {(code) => (
            <li>
              <code>{code}</code>
            </li>
          )}
        </For>
      </ul>
      <div class="row end">
        <button
          class="btn"
          onClick={async () => (await copy(props.codes.join("\n"))) && report(texts().copied)}
        >
          {texts().copy}
        </button>
        <button class="btn cta" onClick={() => props.onClose()}>
          {texts().done}
        </button>
      </div>
    </>
  );
}
