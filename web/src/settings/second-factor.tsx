// Two-factor authentication with codes from an authenticator app.

import { For, Show, Suspense, createSignal, lazy } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { CopyField } from "../components/copy-field";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { showToast } from "../components/toasts";
import { CredentialFields, withCredentials } from "../session/reauthentication";
import { loadMe, me } from "../session/session";
import { featureTexts } from "../i18n/features";
import "./settings.css";

const QrCode = lazy(() => import("./qr"));

const texts = () => featureTexts().settings.secondFactor;

export function SecondFactorRow() {
  const isOn = () => me()!.totp;
  const change = () =>
    openDialog((close) => (isOn() ? <DisableDialog onClose={close} /> : <EnableDialog onClose={close} />));
  return (
    <li>
      <span class="grow">
        {texts().title}
        <br />
        <small class="muted">{texts().note}</small>
      </span>
      <Show when={isOn()}>
        <span class="tag ok">{texts().on}</span>
      </Show>
      <button class="btn" aria-label={`${texts().title}: ${actionLabel(isOn())}`} onClick={change}>
        {actionLabel(isOn())}
      </button>
    </li>
  );
}

function actionLabel(isOn: boolean): string {
  return isOn ? texts().turnOff : texts().turnOn;
}

function DisableDialog(props: { onClose: () => void }) {
  async function disable(field: (name: string) => string) {
    await api.delete("/api/auth/totp", await withCredentials(field, {}));
    await loadMe();
    props.onClose();
    showToast(texts().off);
  }
  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Form submitLabel={texts().turnOff} onSubmit={disable}>
        <CredentialFields />
      </Form>
    </Dialog>
  );
}

/**
 * Three steps: confirm the password, scan the secret and enter a first code, then save the recovery codes.
 */
export function EnableDialog(props: { onClose: () => void }) {
  const [secret, setSecret] = createSignal<Schemas["NewTotp"]>();
  const [codes, setCodes] = createSignal<string[]>();

  async function begin(field: (name: string) => string) {
    setSecret(await api.post("/api/auth/totp", await withCredentials(field, {})));
  }

  async function confirm(field: (name: string) => string) {
    const body = { code: field("first").replaceAll(" ", "") };
    const result = await api.post("/api/auth/totp/confirm", { body });
    setCodes(result.recovery_codes);
    await loadMe();
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Show when={!secret()}>
        <Form submitLabel={texts().next} onSubmit={begin}>
          <CredentialFields />
        </Form>
      </Show>
      <Show when={!codes() && secret()}>
        {(secret) => (
          <Form submitLabel={texts().turnOn} onSubmit={confirm}>
            <p>{texts().scan}</p>
            <Suspense>
              <QrCode text={secret().uri} label={texts().qr} />
            </Suspense>
            <CopyField label={texts().secret} text={secret().secret} />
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
          onClick={async () => (await copyToClipboard(props.codes.join("\n"))) && showToast(texts().copied)}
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
