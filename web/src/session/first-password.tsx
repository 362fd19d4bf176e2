// Shown after a login with a generated password, so that the user chooses a name and a password of their own.

import { Show, createSignal } from "solid-js";
import { api } from "../api/client";
import { Brand } from "../components/brand";
import { Field, PasswordField } from "../components/field";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import { firstPassword, loadSession, logIn, me } from "./session";

const MIN_PASSWORD_BYTES = 8;

const texts = () => coreTexts().session.firstPassword;

export default function FirstPasswordPage() {
  const [password, setPassword] = createSignal("");
  const [failure, setFailure] = createSignal<string>();
  const isLongEnough = () => new TextEncoder().encode(password()).length >= MIN_PASSWORD_BYTES;

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    try {
      const name = form.get("display_name") as string;
      if (name) await api.patch("/api/me", { body: { display_name: name } });
      const body = { password: password(), current_password: firstPassword() ?? (form.get("now") as string) };
      await api.put("/api/me/password", { body, skipLoginPrompt: true });
      // Changing the password revokes all sessions, so log in again.
      await logIn(me()!.user, password());
      await loadSession();
    } catch (error) {
      setFailure((error as Error).message);
    }
  }

  return (
    <main class="standalone-page">
      <form class="standalone-card" onSubmit={submit}>
        <Brand />
        <div class="stack">
          <h1>{texts().title}</h1>
          <p class="muted">{texts().why}</p>
        </div>
        <Field
          label={texts().name}
          name="display_name"
          value={me()?.display_name === me()?.user ? "" : me()?.display_name}
          autocomplete="name"
          maxlength="64"
          autofocus
        />
        {/* Tells password managers which account the new password belongs to. */}
        <input hidden autocomplete="username" value={me()?.user} />
        {/* The page forgets the password when it is reloaded. */}
        <Show when={!firstPassword()}>
          <PasswordField label={texts().now} name="now" autocomplete="current-password" />
        </Show>
        <div class="stack">
          <PasswordField label={texts().next} name="next" autocomplete="new-password" onInput={setPassword} />
          <small class="row" classList={{ ok: isLongEnough(), muted: !isLongEnough() }}>
            <Show when={isLongEnough()} fallback={texts().short(MIN_PASSWORD_BYTES)}>
              <Icon name="check" small />
              {texts().enough}
            </Show>
          </small>
        </div>
        <p class="danger small" role="alert" hidden={!failure()}>
          {failure()}
        </p>
        <button class="btn cta wide" disabled={!isLongEnough()}>
          {texts().open}
        </button>
        <p class="small muted">
          {texts().as} <span class="strong">{me()?.user}</span>.
        </p>
      </form>
    </main>
  );
}
