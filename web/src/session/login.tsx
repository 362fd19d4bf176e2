// The log-in, as a page of its own, or over the page if the session has ended.

import { Show, createSignal } from "solid-js";
import { follow, to } from "../address";
import { Problem } from "../api/call";
import { Brand } from "../parts/brand";
import { Dialog } from "../parts/dialog";
import { Field, PasswordField } from "../parts/field";
import { words } from "../words";
import { hasPasskeys, keepSession, logIn, logInReason, logInWithPasskey, me, server } from "./session";

const texts = words({
  en: {
    title: "Log in",
    name: "Name",
    password: "Password",
    code: "Code of your authenticator app",
    passkey: "Use a passkey",
    more: "The password is not enough. Enter a code, or use your passkey.",
    wrong: "Name or password is wrong.",
    offline: "The server cannot be reached.",
    with: (provider: string) => `Log in with ${provider}`,
    rooms: "Got a code? Receive files",
    ended: "You were logged out. Log in to go on where you were.",
    old: "This changes who can use your files. Log in once more, to show that it is you.",
  },
  de: {
    title: "Anmelden",
    name: "Name",
    password: "Passwort",
    code: "Code deiner Authenticator-App",
    passkey: "Passkey benutzen",
    more: "Das Passwort reicht nicht. Gib einen Code ein, oder benutze deinen Passkey.",
    wrong: "Name oder Passwort ist falsch.",
    offline: "Der Server ist nicht erreichbar.",
    with: (provider) => `Mit ${provider} anmelden`,
    rooms: "Du hast einen Code? Dateien empfangen",
    ended: "Du wurdest abgemeldet. Melde dich an, dann geht es weiter.",
    old: "Das ändert, wer an deine Dateien kommt. Melde dich noch einmal an, damit das niemand sonst tut.",
  },
});

export function LogInPage() {
  return (
    <main class="plain">
      <section class="sheet1">
        <Brand />
        <h1>{texts().title}</h1>
        <LogInForm />
        <a href={to("rooms")} onClick={follow}>
          {texts().rooms}
        </a>
      </section>
    </main>
  );
}

/** Appears when the session has ended or is too old. What was requested goes on afterwards. */
export function LogInAgain() {
  return (
    <Show when={logInReason()} keyed>
      {(reason) => (
        <Dialog title={texts().title} isNeeded={reason === "ended"} onClose={keepSession}>
          <p class="dim">{texts()[reason]}</p>
          <LogInForm user={me()?.user} />
        </Dialog>
      )}
    </Show>
  );
}

function LogInForm(props: { user?: string }) {
  const [needsCode, setNeedsCode] = createSignal(false);
  const [why, setWhy] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);

  function send(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const text = (name: string) => String(form.get(name) ?? "");
    void tryTo(() => logIn(text("user"), text("password"), text("code")));
  }

  async function tryTo(enter: () => Promise<void>) {
    setBusy(true);
    setWhy(undefined);
    try {
      await enter();
    } catch (error) {
      setWhy(explain(error as Error));
    }
    setBusy(false);
  }

  function explain(error: Error): string {
    if (!(error instanceof Problem)) return error.message;
    if (error.status === 0) return texts().offline;
    if (error.status !== 401) return error.message;
    const asksForCode = /\bcode\b/.test(error.message);
    const isFirst = asksForCode && !needsCode();
    setNeedsCode((was) => was || asksForCode);
    return isFirst ? texts().more : texts().wrong;
  }

  return (
    <form class="stack" onSubmit={send}>
      <Field label={texts().name} name="user" autocomplete="username" value={props.user} required autofocus />
      <PasswordField label={texts().password} name="password" autocomplete="current-password" />
      <Show when={needsCode()}>
        <Field label={texts().code} name="code" autocomplete="one-time-code" inputmode="numeric" autofocus />
      </Show>
      <p class="bad small" role="alert" hidden={!why()}>
        {why()}
      </p>
      <button class="btn cta wide" disabled={isBusy()}>
        {texts().title}
      </button>
      <Show when={hasPasskeys}>
        <button class="btn wide" type="button" disabled={isBusy()} onClick={() => tryTo(logInWithPasskey)}>
          {texts().passkey}
        </button>
      </Show>
      <Show when={server()?.provider}>
        {(provider) => (
          <a class="btn wide" href={provider().url}>
            {texts().with(provider().name)}
          </a>
        )}
      </Show>
    </form>
  );
}
