// The first page after the first start: an admin replaces the password that the server made.

import { Show, createSignal } from "solid-js";
import { call } from "../api/call";
import { Brand } from "../parts/brand";
import { PasswordField } from "../parts/field";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { begin, logIn, me } from "./session";

const lengthMin = 8;

const texts = words({
  en: {
    title: "Choose your password",
    why: "The server made up the first one. Choose one that you can remember: three or four words are good.",
    now: "The present password",
    next: "New password",
    enough: "Strong enough",
    short: `At least ${lengthMin} characters`,
    open: "Open my drive",
    as: "You log in as",
  },
  de: {
    title: "Wähle dein Passwort",
    why: "Das erste hat der Server gemacht. Wähle eines, das du dir merkst: Drei oder vier Wörter sind gut.",
    now: "Das jetzige Passwort",
    next: "Neues Passwort",
    enough: "Stark genug",
    short: `Mindestens ${lengthMin} Zeichen`,
    open: "Laufwerk öffnen",
    as: "Du meldest dich an als",
  },
});

export function FirstPasswordPage() {
  const [next, setNext] = createSignal("");
  const [why, setWhy] = createSignal<string>();
  const isEnough = () => new TextEncoder().encode(next()).length >= lengthMin;

  async function send(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    try {
      const body = { password: next(), current_password: form.get("now") };
      await call("PUT", "/api/me/password", { body, isLogIn: true });
      // The change has ended all sessions.
      await logIn(me()!.user, next());
      await begin();
    } catch (error) {
      setWhy((error as Error).message);
    }
  }

  return (
    <main class="plain">
      <form class="sheet1" onSubmit={send}>
        <Brand />
        <div class="stack">
          <h1>{texts().title}</h1>
          <p class="dim">{texts().why}</p>
        </div>
        <PasswordField label={texts().now} name="now" autocomplete="current-password" />
        <div class="stack">
          <PasswordField label={texts().next} name="next" autocomplete="new-password" onInput={setNext} />
          <small class="row" classList={{ ok: isEnough(), dim: !isEnough() }}>
            <Show when={isEnough()} fallback={texts().short}>
              <Icon name="check" small />
              {texts().enough}
            </Show>
          </small>
        </div>
        <p class="bad small" role="alert" hidden={!why()}>
          {why()}
        </p>
        <button class="btn cta wide" disabled={!isEnough()}>
          {texts().open}
        </button>
        <p class="small dim">
          {texts().as} <span class="strong">{me()?.user}</span>.
        </p>
      </form>
    </main>
  );
}
