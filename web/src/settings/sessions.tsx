import { For, Show, createEffect, createResource, on } from "solid-js";
import { call } from "../api/call";
import type { Page, Schemas } from "../api/types";
import { exactly, when } from "../format";
import { Card } from "../parts/card";
import { Icon } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { words } from "../words";

type Session = Schemas["SessionEntry"];

const texts = words({
  en: {
    title: "Where you are logged in",
    everywhere: "Log out everywhere",
    here: "This browser",
    used: (time: string, address: string) => `Last used ${time}` + (address && ` from ${address}`),
    end: (browser: string) => `Log out of ${browser}`,
    ended: (browser: string) => `Logged out of ${browser}`,
    browser: "a browser",
    on: (browser: string, system: string) => `${browser} on ${system}`,
  },
  de: {
    title: "Wo du angemeldet bist",
    everywhere: "Überall abmelden",
    here: "Dieser Browser",
    used: (time, address) => `Zuletzt benutzt: ${time}` + (address && ` von ${address}`),
    end: (browser) => `Abmelden: ${browser}`,
    ended: (browser) => `Abgemeldet: ${browser}`,
    browser: "ein Browser",
    on: (browser, system) => `${browser} auf ${system}`,
  },
});

export function SessionsCard(props: { ends: number }) {
  const [sessions, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    return (await call<Page<Session>>("GET", "/api/auth/sessions", { query })).items;
  });
  createEffect(
    on(
      () => props.ends,
      () => void refetch(),
      { defer: true },
    ),
  );

  function end(session: Session) {
    attempt(async () => {
      await call("DELETE", `/api/auth/sessions/${session.id}`);
      await refetch();
      report(texts().ended(browserOf(session)));
    });
  }

  function endAll() {
    attempt(async () => {
      await call("DELETE", "/api/auth/sessions");
      location.reload();
    });
  }

  return (
    <Card
      title={texts().title}
      side={
        <button class="btn" onClick={endAll}>
          {texts().everywhere}
        </button>
      }
    >
      <For each={sessions.latest}>
        {(session) => (
          <li>
            <Icon name="screen" />
            <span class="grow">
              {browserOf(session)}
              <br />
              <small class="dim" title={exactly(session.last_used?.time ?? session.made)}>
                {texts().used(
                  when(session.last_used?.time ?? session.made),
                  session.last_used?.address ?? "",
                )}
              </small>
            </span>
            <Show when={!session.current} fallback={<span class="tag ok">{texts().here}</span>}>
              <button
                class="btn icon"
                aria-label={texts().end(browserOf(session))}
                onClick={() => end(session)}
              >
                <Icon name="close" />
              </button>
            </Show>
          </li>
        )}
      </For>
    </Card>
  );
}

/** Browsers name others that they are compatible with, too, so the order counts. */
const browsers = ["Firefox", "Edg", "OPR", "Chrome", "Safari"];
const systems = ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"];

function browserOf(session: Session): string {
  const client = session.last_used?.client ?? "";
  const named = (names: string[]) => names.find((name) => client.includes(name));
  const browser = { Edg: "Edge", OPR: "Opera" }[named(browsers) ?? ""] ?? named(browsers);
  const system = named(systems);
  return browser && system ? texts().on(browser, system) : client || texts().browser;
}
