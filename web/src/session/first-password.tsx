// Shown after a login with a generated password, so that the user chooses a name and a password of their own.

import { Show, createSignal } from "solid-js";
import { navigate, pageUrl } from "../router";
import { api } from "../api/client";
import { Brand } from "../components/brand";
import { Field, PasswordField } from "../components/field";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { RemainingAccess, hasRemainingAccess, type Changed } from "../settings/remaining-access";
import { firstPassword, loadSession, logIn, me } from "./session";

const MIN_PASSWORD_BYTES = 8;

const texts = () => featureTexts().session.firstPassword;

export default function FirstPasswordPage() {
  const [review, setReview] = createSignal<{ changed: Changed; password: string }>();

  async function onChanged(changed: Changed, password: string) {
    if (hasRemainingAccess(changed)) setReview({ changed, password });
    else await openDrive(password);
  }

  return (
    <main class="standalone-page">
      <Show when={review()} fallback={<SetupForm onChanged={onChanged} />}>
        {(review) => <AccessReview changed={review().changed} password={review().password} />}
      </Show>
    </main>
  );
}

/** Ends the setup by logging in with the new password. */
async function openDrive(password: string) {
  await logIn(me()!.user, password);
  await loadSession();
}

function AccessReview(props: { changed: Changed; password: string }) {
  const finish = () => openDrive(props.password);

  function showDevices() {
    navigate(pageUrl("devices"));
    return finish();
  }

  return (
    <section class="standalone-card">
      <Brand />
      <h1>{featureTexts().settings.password.changed}</h1>
      <RemainingAccess changed={props.changed} />
      <button class="btn cta wide" onClick={() => attempt(finish)}>
        {texts().open}
      </button>
      <button class="btn wide" onClick={() => attempt(showDevices)}>
        {texts().devices}
      </button>
    </section>
  );
}

function SetupForm(props: { onChanged: (changed: Changed, password: string) => Promise<void> }) {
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
      const changed = await api.put("/api/me/password", { body, skipLoginPrompt: true });
      await props.onChanged(changed, body.password);
    } catch (error) {
      setFailure((error as Error).message);
    }
  }

  return (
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
  );
}
