// Setup instructions for each kind of client, with the values to copy into it.

import { For, Show, createEffect, createSignal, onCleanup, type JSX } from "solid-js";
import { navigate, pageUrl } from "../router";
import type { Token } from "../api/types";
import { CopyField } from "../components/copy-field";
import { Dialog } from "../components/dialog";
import { Icon, type IconName } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { serverUrl } from "../sharing/address";
import { AddressWarning } from "../sharing/address-warning";
import "./add-device.css";
import { loadTokens, createAppPassword, tokens } from "./devices";

/** How often to check whether the new device has logged in. */
const POLL_MS = 3000;

const texts = () => featureTexts().devices.addDevice;

export function AddDevice(props: { onClose: () => void }) {
  const webDav = `${serverUrl()}/dav/`;
  const isPlainHttp = webDav.startsWith("http:");
  onCleanup(watchForNewDevices());
  return (
    <Dialog title={texts().title} onClose={props.onClose} isWide>
      <AddressWarning />
      <div class="setup-options">
        <SetupOption icon="laptop" name={texts().linux} note={texts().linuxNote} isOpen>
          <p>{texts().linuxHow}</p>
          <CopyField label={texts().command} text={`larder mount ${serverUrl()}`} />
          <small class="muted">{texts().waiting}</small>
        </SetupOption>
        <SetupOption icon="phone" name={texts().phone} note={texts().phoneNote}>
          <button class="btn" onClick={() => (props.onClose(), navigate(pageUrl("phone")))}>
            {texts().phoneHow}
          </button>
        </SetupOption>
        <SetupOption icon="screen" name={texts().windows} note={texts().windowsNote}>
          <Show when={!isPlainHttp} fallback={<p class="warn">{texts().tls}</p>}>
            <WebDav instructions={texts().windowsHow} url={webDav} for={texts().windows} />
          </Show>
        </SetupOption>
        <SetupOption icon="laptop" name={texts().mac} note={texts().macNote}>
          <WebDav instructions={texts().macHow} url={webDav} for={texts().mac} />
        </SetupOption>
        <SetupOption icon="folder" name={texts().gnome} note={texts().gnomeNote}>
          <WebDav instructions={texts().gnomeHow} url={gnomeUrl(webDav)} for={texts().gnome} />
        </SetupOption>
        <SetupOption icon="settings" name={texts().other} note={texts().otherNote}>
          <WebDav instructions={texts().otherHow} url={webDav} for={texts().other} />
        </SetupOption>
      </div>
    </Dialog>
  );
}

interface SetupOptionProps {
  icon: IconName;
  name: string;
  note: string;
  isOpen?: boolean;
  children: JSX.Element;
}

/** Only one option is open at a time, because the `details` elements share a `name`. */
function SetupOption(props: SetupOptionProps) {
  return (
    <details name="way" open={props.isOpen}>
      <summary>
        <Icon name={props.icon} class="muted" />
        <span class="grow">
          <span class="strong">{props.name}</span>
          <br />
          <small class="muted">{props.note}</small>
        </span>
        <Icon name="down" small class="muted" />
      </summary>
      <div class="stack">{props.children}</div>
    </details>
  );
}

function WebDav(props: { instructions: string; url: string; for: string }) {
  const [password, setPassword] = createSignal<string>();
  const user = () => me()!.user;
  const rows = () => [
    [texts().address, props.url],
    [texts().name, user()],
  ];
  return (
    <>
      <p>{props.instructions}</p>
      <For each={rows()}>{([label, text]) => <CopyField label={label!} text={text!} />}</For>
      <Show
        when={password()}
        fallback={
          <button
            class="btn"
            type="button"
            onClick={() => attempt(async () => void setPassword(await createAppPassword(props.for)))}
          >
            <Icon name="lock" />
            {texts().create}
          </button>
        }
      >
        {(password) => (
          <>
            <CopyField label={texts().password} text={password()} />
            <small class="muted">{texts().once}</small>
          </>
        )}
      </Show>
    </>
  );
}

/** `http://host/dav/` becomes `dav://anna@host/dav/`, and `https` becomes `davs`. */
function gnomeUrl(url: string): string {
  return url.replace(/^http(s?):\/\//, `dav$1://${encodeURIComponent(me()!.user)}@`);
}

/** Shows a toast for each device that logs in from now on. Returns a function that stops watching. */
function watchForNewDevices(): () => void {
  /** The IDs of the tokens seen so far, or `undefined` until they have loaded. */
  let seenTokenIds: string[] | undefined;
  createEffect(() => (seenTokenIds ??= tokens()?.map((token) => token.id)));
  const timer = setInterval(async () => {
    await loadTokens().catch(() => {});
    const isNew = (token: Token) =>
      token.kind === "device" && seenTokenIds && !seenTokenIds.includes(token.id);
    tokens()
      ?.filter(isNew)
      .forEach((token) => showToast(texts().here(token.name)));
    seenTokenIds = tokens()?.map((token) => token.id);
  }, POLL_MS);
  return () => clearInterval(timer);
}
