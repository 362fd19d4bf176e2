import { For, Show, createEffect, createResource, on } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { formatExactTime, formatRelativeTime } from "../format";
import { Card } from "../components/card";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { forgetBrowsing } from "../session/session";
import { featureTexts } from "../i18n/features";

type Session = Schemas["SessionEntry"];

const texts = () => featureTexts().settings.sessions;

export function SessionsCard(props: { refreshKey?: number }) {
  const [sessions, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    return (await api.get("/api/auth/sessions", { query })).items;
  });
  createEffect(
    on(
      () => props.refreshKey,
      () => void refetch(),
      { defer: true },
    ),
  );

  function revoke(session: Session) {
    attempt(async () => {
      await api.delete("/api/auth/sessions/{id}", { params: { id: session.id } });
      await refetch();
      showToast(texts().ended(describeBrowser(session)));
    });
  }

  function revokeAll() {
    attempt(async () => {
      await api.delete("/api/auth/sessions");
      forgetBrowsing();
      location.reload();
    });
  }

  return (
    <Card
      title={texts().title}
      note={texts().note}
      action={
        <button class="btn" onClick={revokeAll}>
          {texts().everywhere}
        </button>
      }
    >
      <For each={sessions.latest}>
        {(session) => (
          <li>
            <Icon name="screen" />
            <span class="grow">
              {describeBrowser(session)}
              <br />
              <small class="muted" title={formatExactTime(session.last_used?.time ?? session.created_at)}>
                {texts().used(
                  formatRelativeTime(session.last_used?.time ?? session.created_at),
                  session.last_used?.address ?? "",
                )}
              </small>
            </span>
            <Show when={!session.current} fallback={<span class="tag ok">{texts().here}</span>}>
              <button
                class="btn icon"
                aria-label={texts().end(describeBrowser(session))}
                onClick={() => revoke(session)}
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

/** The order matters, because user agent strings also name the browsers they are compatible with. */
const BROWSERS = ["Firefox", "Edg", "OPR", "Chrome", "Safari"];
const SYSTEMS = ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"];

function describeBrowser(session: Session): string {
  const client = session.last_used?.client ?? "";
  const firstMatch = (names: string[]) => names.find((name) => client.includes(name));
  const browser = { Edg: "Edge", OPR: "Opera" }[firstMatch(BROWSERS) ?? ""] ?? firstMatch(BROWSERS);
  const system = firstMatch(SYSTEMS);
  return browser && system ? texts().on(browser, system) : client || texts().browser;
}
