// An invitation to a project. People sign up, or join with the account that they have.

import { Match, Show, Switch, createSignal, onMount } from "solid-js";
import { folderUrl, pageUrl } from "../router";
import { api, type Problem } from "../api/client";
import type { Schemas } from "../api/types";
import { Field, PasswordField } from "../components/field";
import { Form } from "../components/form";
import { ErrorState } from "../components/states";
import { attempt } from "../components/toasts";
import { LoginForm } from "../session/login";
import { logOut } from "../session/log-out";
import { me } from "../session/session";
import { CardPage, token } from "./layout";
import { suggestLogin } from "../people/login-name";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().guests.invitation;

/** The sender of an invitation that was created with a command on the server's machine. */
const OPERATOR = "(operator)";

export function InvitationPage() {
  const [invitation, setInvitation] = createSignal<Schemas["Invitation"]>();
  const [problem, setProblem] = createSignal<Problem>();
  const load = () =>
    api.get("/api/invites/{token}", { params: { token: token() } }).then(setInvitation, setProblem);
  onMount(load);
  return (
    <Switch>
      <Match when={me() !== undefined && invitation()} keyed>
        {({ by, project, role, expires }) => (
          <CardPage
            title={texts().title(by === OPERATOR ? undefined : by, project)}
            text={`${texts().roles[role]} ${texts().expires(expires)}`}
          >
            <Show when={me()} fallback={<AccountForms />}>
              <Form
                submitLabel={texts().joinAs(me()!.display_name)}
                onSubmit={() => accept({}).then(openProject)}
              />
              <button class="link" onClick={() => attempt(logOut)}>
                {texts().otherAccount}
              </button>
            </Show>
          </CardPage>
        )}
      </Match>
      <Match when={problem()?.status === 404}>
        <CardPage title={texts().gone} text={texts().goneHint}>
          <a class="btn wide" href={pageUrl()}>
            {featureTexts().guests.link.logIn}
          </a>
        </CardPage>
      </Match>
      <Match when={problem()}>{(problem) => <ErrorState problem={problem()} onRetry={load} />}</Match>
    </Switch>
  );
}

function AccountForms() {
  const [hasAccount, setHasAccount] = createSignal(false);
  const [name, setName] = createSignal("");
  /** Replaces the suggestion once the user has edited it. */
  const [login, setLogin] = createSignal<string>();
  return (
    <>
      <Show when={!hasAccount()} fallback={<LoginForm />}>
        <Form submitLabel={texts().signUp} onSubmit={signUp}>
          <Field
            label={texts().displayName}
            name="display_name"
            autocomplete="name"
            value={name()}
            onInput={(event) => setName(event.currentTarget.value)}
            required
            autofocus
          />
          <Field
            label={texts().login}
            name="name"
            autocomplete="username"
            autocapitalize="none"
            value={login() ?? suggestLogin(name())}
            onInput={(event) => setLogin(event.currentTarget.value)}
            required
          />
          <PasswordField label={texts().password} name="password" autocomplete="new-password" />
        </Form>
      </Show>
      <button class="link" onClick={() => setHasAccount(!hasAccount())}>
        {hasAccount() ? texts().noAccount : texts().haveAccount}
      </button>
    </>
  );
}

async function signUp(field: (name: string) => string) {
  const [name, password] = [field("name").trim(), field("password")];
  if (/[^A-Za-z0-9._@-]/.test(name)) throw new Error(texts().badLogin);
  const account = { name, password, display_name: field("display_name") };
  const membership = await accept(account)
    .catch((problem: Problem) => {
      if (problem.status !== 401) throw problem;
      // The server rejects the cookie of an expired session.
      return accept(account, "omit");
    })
    .catch((problem: Problem) => {
      throw problem.code === "exists" ? new Error(texts().taken(name)) : problem;
    });
  // The account exists now. If this fails, the next page asks for the password.
  await api.post("/api/auth/login", { body: { user: name, password } }).catch(() => {});
  openProject(membership);
}

function accept(body: Partial<Schemas["NewAccount"]>, credentials?: RequestCredentials) {
  return api.post("/api/invites/{token}/accept", { params: { token: token() }, body, credentials });
}

function openProject({ name }: Schemas["Membership"]) {
  location.replace(`${folderUrl(name, "")}?welcome`);
}
