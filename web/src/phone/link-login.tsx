// The page that a phone opens from the *Add a phone* link. The secret is in the URL fragment, which browsers
// do not send, and is used only when the button is pressed. Neither logs nor link previews can get it.

import { pageUrl } from "../router";
import { Problem, api } from "../api/client";
import { Brand } from "../components/brand";
import { Form } from "../components/form";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().phone.linkLogin;

export default function LinkLogin() {
  const link = new URLSearchParams(location.hash.slice(1));
  const body = { user: link.get("user") ?? "", secret: link.get("secret") ?? "" };

  async function logIn() {
    await api.post("/api/auth/login/link", { body, skipLoginPrompt: true }).catch((problem: Problem) => {
      throw problem.status === 404 ? new Error(texts().ended) : problem;
    });
    location.replace(pageUrl());
  }

  return (
    <main class="standalone-page">
      <section class="standalone-card">
        <Brand />
        <h1 class="truncate">{texts().title(body.user)}</h1>
        <Form submitLabel={texts().button} onSubmit={logIn}>
          <p class="muted">{texts().note}</p>
        </Form>
      </section>
    </main>
  );
}
