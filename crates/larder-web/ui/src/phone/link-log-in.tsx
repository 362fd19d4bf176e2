// What a phone shows for the link of Add a phone. The secret is behind the `#`, which browsers do not send,
// and only the button uses it: neither a log nor a preview of the link gets it.

import { to } from "../address";
import { Problem, call } from "../api/call";
import { Brand } from "../parts/brand";
import { Form } from "../parts/form";
import { words } from "../words";

const texts = words({
  en: {
    title: (user: string) => `Log in as ${user}`,
    note: "Go on only if you have made this link yourself.",
    button: "Open my drive",
    ended: "This link was used or has ended. Make a new one under “Add a phone”.",
  },
  de: {
    title: (user) => `Als ${user} anmelden`,
    note: "Mach nur weiter, wenn du diesen Link selbst gemacht hast.",
    button: "Laufwerk öffnen",
    ended: "Dieser Link wurde benutzt oder gilt nicht mehr. Mach unter „Telefon hinzufügen“ einen neuen.",
  },
});

export default function LinkLogIn() {
  const link = new URLSearchParams(location.hash.slice(1));
  const body = { user: link.get("user") ?? "", secret: link.get("secret") };

  async function logIn() {
    await call("POST", "/api/auth/login/link", { body, isLogIn: true }).catch((problem: Problem) => {
      throw problem.status === 404 ? new Error(texts().ended) : problem;
    });
    location.replace(to());
  }

  return (
    <main class="plain">
      <section class="sheet1">
        <Brand />
        <h1 class="clip">{texts().title(body.user)}</h1>
        <Form button={texts().button} onSend={logIn}>
          <p class="dim">{texts().note}</p>
        </Form>
      </section>
    </main>
  );
}
