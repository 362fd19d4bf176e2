import { For, Show, createEffect, createResource, on } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { formatExactTime, formatRelativeTime } from "../format";
import { Card } from "../components/card";
import { Dialog, openDialog } from "../components/dialog";
import { Form } from "../components/form";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { logOut } from "../session/log-out";
import { EndLinksField, keepsLinks } from "../sharing/end-links-field";
import { coreTexts } from "../i18n";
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
    askAboutLinks(texts().end(describeBrowser(session)), session.links, async (keep_links) => {
      await api.delete("/api/auth/sessions/{id}", { params: { id: session.id }, query: { keep_links } });
      await refetch();
      showToast(texts().ended(describeBrowser(session)));
    });
  }

  function revokeAll() {
    const others = sessions.latest?.filter((session) => !session.current) ?? [];
    const linkCount = others.reduce((sum, session) => sum + session.links, 0);
    askAboutLinks(texts().everywhere, linkCount, (keep_links) =>
      logOut(() => api.delete("/api/auth/sessions", { query: { keep_links } })),
    );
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

/** Runs `revoke` at once if no links were made in the sessions that it ends. */
function askAboutLinks(title: string, linkCount: number, revoke: (keepsLinks: boolean) => Promise<void>) {
  if (linkCount === 0) return attempt(() => revoke(false));

  openDialog((close) => {
    async function submit(field: (name: string) => string) {
      close();
      attempt(() => revoke(keepsLinks(field, linkCount)));
    }
    return (
      <Dialog title={title} onClose={close}>
        <Form submitLabel={coreTexts().layout.shell.logOut} onSubmit={submit}>
          <EndLinksField count={linkCount} />
        </Form>
      </Dialog>
    );
  });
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
