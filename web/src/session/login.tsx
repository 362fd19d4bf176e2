// The login form, as a full page or as a dialog when the session is too old for a change.

import { Show, createSignal } from "solid-js";
import { handleLinkClick, pageUrl } from "../router";
import { Problem } from "../api/client";
import { Brand } from "../components/brand";
import { Dialog } from "../components/dialog";
import { Field, PasswordField } from "../components/field";
import { coreTexts } from "../i18n";
import { signWithPasskey, supportsPasskeys } from "./passkeys";
import { cancelLogin, logIn, loginReason, logInWithPasskey, me, server } from "./session";

const texts = () => coreTexts().session.login;

export function LoginPage() {
  return (
    <main class="standalone-page">
      <section class="standalone-card">
        <Brand />
        <h1>{texts().title}</h1>
        <Show when={me()}>
          <p class="muted" role="status">
            {texts().ended}
          </p>
        </Show>
        <LoginForm user={me()?.user} />
        <Show when={!me()}>
          <a href={pageUrl("rooms")} onClick={handleLinkClick}>
            {texts().rooms}
          </a>
        </Show>
      </section>
    </main>
  );
}

/** Opens when the session is too old. Pending requests continue after the login. */
export function LoginDialog() {
  return (
    <Show when={loginReason() === "stale"}>
      <Dialog title={texts().title} onClose={cancelLogin}>
        <p class="muted">{texts().old}</p>
        <LoginForm user={me()?.user} />
      </Dialog>
    </Show>
  );
}

export function LoginForm(props: { user?: string }) {
  const [needsCode, setNeedsCode] = createSignal(false);
  const [failure, setFailure] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);

  function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const text = (name: string) => String(form.get(name) ?? "");
    void tryLogin(() => logIn(text("user").trim(), text("password"), text("code")));
  }

  async function tryLogin(login: () => Promise<void>) {
    setBusy(true);
    setFailure(undefined);
    try {
      await login();
    } catch (error) {
      setFailure(describeFailure(error as Error));
    }
    setBusy(false);
  }

  function describeFailure(error: Error): string {
    if (!(error instanceof Problem) || error.status !== 401) return error.message;
    const requiresCode = error.code === "second-factor-required";
    const isFirst = requiresCode && !needsCode();
    setNeedsCode((was) => was || requiresCode);
    return isFirst ? texts().more : texts().wrong;
  }

  return (
    <form class="stack" onSubmit={submit}>
      <Field
        label={texts().name}
        name="user"
        autocomplete="username"
        autocapitalize="none"
        spellcheck={false}
        value={props.user}
        required
        autofocus
      />
      <PasswordField label={texts().password} name="password" autocomplete="current-password" />
      <Show when={needsCode()}>
        <Field label={texts().code} name="code" autocomplete="one-time-code" inputmode="numeric" autofocus />
      </Show>
      <p class="danger small" role="alert" hidden={!failure()}>
        {failure()}
      </p>
      <button class="btn cta wide" disabled={isBusy()}>
        {texts().title}
      </button>
      <Show when={supportsPasskeys()}>
        <button
          class="btn wide"
          type="button"
          disabled={isBusy()}
          onClick={() => tryLogin(async () => logInWithPasskey(await signWithPasskey()))}
        >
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
