// What was deleted in all projects, grouped by who did it and when, so that one click brings it back.

import { For, Match, Show, Switch, createMemo, createResource, createSignal, onCleanup } from "solid-js";
import { address, goWith } from "../address";
import type { Problem } from "../api/call";
import { onEvents } from "../api/events";
import { projects } from "../frame/projects";
import { loaded } from "../parts/loaded";
import { Pick } from "../parts/pick";
import { Bones, Empty, Failed } from "../parts/states";
import { me } from "../session/session";
import { words } from "../words";
import { loadDeletions } from "./deletions";
import { GroupCard } from "./group-card";
import "./deleted.css";

const texts = words({
  en: {
    title: "Deleted files",
    kept: (days: number) => `Kept for ${days} days, then removed for good`,
    keptUsually: "Kept as long as the history of their project, usually 30 days, then removed for good",
    who: "Deleted by",
    anyone: "Anyone",
    you: "You",
    time: "Deleted in",
    anyTime: "Any time",
    days: (n: string) => (n === "1" ? "Last 24 hours" : `Last ${n} days`),
    empty: "Nothing is deleted",
    how: "Deleted files wait here, and can be brought back.",
    more: "Show earlier ones",
  },
  de: {
    title: "Gelöschte Dateien",
    kept: (days) => `Bleiben ${days} Tage, dann endgültig weg`,
    keptUsually: "Bleiben so lange wie der Verlauf ihres Projekts, meist 30 Tage, dann endgültig weg",
    who: "Gelöscht von",
    anyone: "Alle",
    you: "Du",
    time: "Gelöscht in",
    anyTime: "Jederzeit",
    days: (n) => (n === "1" ? "Letzte 24 Stunden" : `Letzte ${n} Tage`),
    empty: "Nichts ist gelöscht",
    how: "Gelöschte Dateien warten hier und lassen sich zurückholen.",
    more: "Frühere zeigen",
  },
});

const dayMs = 86_400_000;
/** Several changes within this time, in milliseconds, cause one request. */
const reloadInterval = 500;

export default function DeletedPage() {
  const [pages, setPages] = createSignal(1);
  const by = () => address().query.get("by") ?? "";
  const days = () => address().query.get("days") ?? "";
  const asked = createMemo(() => ({ projects: projects(), by: by(), days: days(), pages: pages() }));
  const [deletions, { refetch }] = createResource(asked, ({ projects, by, days, pages }) => {
    const since = days ? new Date(Date.now() - Number(days) * dayMs).toISOString() : undefined;
    return loadDeletions(projects, { by: by || undefined, since }, pages);
  });
  reloadAfterEvents(refetch);

  const people = createMemo<string[]>((known) => {
    const users = (loaded(deletions)?.groups ?? []).map(([{ by }]) => by.user);
    return [
      ...new Set([...known, by(), ...users].filter((user) => user !== null && user !== "")),
    ] as string[];
  }, []);
  const nameOf = (user: string) => (user === me()?.user ? texts().you : user);
  /** The days, if all projects have the same number of their own. */
  const kept = () => {
    const all = new Set(projects().map((project) => project.history_days));
    return all.size === 1 ? [...all][0] : undefined;
  };

  return (
    <>
      <header class="head">
        <div class="bar wrap">
          <h1 class="grow clip">{texts().title}</h1>
          <Pick
            label={texts().who}
            value={by()}
            options={[["", texts().anyone], ...people().map((user) => [user, nameOf(user)] as const)]}
            onPick={(user) => goWith({ by: user || undefined }, { replace: true })}
          />
          <Pick
            label={texts().time}
            value={days()}
            options={[["", texts().anyTime], ...["1", "7", "30"].map((n) => [n, texts().days(n)] as const)]}
            onPick={(days) => goWith({ days: days || undefined }, { replace: true })}
          />
        </div>
        <p class="small dim">{kept() ? texts().kept(kept()!) : texts().keptUsually}</p>
      </header>
      <Switch>
        <Match when={deletions.error}>
          {(problem) => <Failed problem={problem() as Problem} onRetry={refetch} />}
        </Match>
        <Match when={!loaded(deletions)}>
          <Bones />
        </Match>
        <Match when={loaded(deletions)!.groups.length === 0}>
          <Empty title={texts().empty} text={texts().how} />
        </Match>
        <Match when={true}>
          <div class="deleted">
            <For each={loaded(deletions)!.groups}>
              {(group) => <GroupCard group={group} onPurged={refetch} />}
            </For>
            <Show when={loaded(deletions)!.isPart}>
              <button class="btn" onClick={() => setPages(pages() * 4)}>
                {texts().more}
              </button>
            </Show>
          </div>
        </Match>
      </Switch>
    </>
  );
}

function reloadAfterEvents(reload: () => void) {
  let timer: number | undefined;
  const end = onEvents(() => {
    timer ??= window.setTimeout(() => {
      timer = undefined;
      reload();
    }, reloadInterval);
  });
  onCleanup(() => (end(), clearTimeout(timer)));
}
