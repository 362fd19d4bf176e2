// Deleted files from all projects, grouped by user and time so that one click restores a whole group.

import { For, Match, Show, Switch, createMemo, createResource, createSignal, onCleanup } from "solid-js";
import { route, updateQuery } from "../router";
import type { Problem } from "../api/client";
import { onEvents } from "../api/events";
import { isWritable, projects } from "../layout/projects";
import { latestValue } from "../components/latest-value";
import { Select } from "../components/select";
import { Skeleton, EmptyState, ErrorState } from "../components/states";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { loadDeletions } from "./deletions";
import { GroupCard } from "./group-card";
import { personName } from "../people/names";
import "./deleted.css";

const texts = () => featureTexts().deleted.page;

const DAY_MS = 86_400_000;
/** Changes within this window trigger a single request. */
const RELOAD_THROTTLE_MS = 500;

export default function DeletedPage() {
  const [pages, setPages] = createSignal(1);
  const by = () => route().query.get("by") ?? "";
  const days = () => route().query.get("days") ?? "";
  const params = createMemo(() => ({ projects: projects(), by: by(), days: days(), pages: pages() }));
  const [deletions, { refetch }] = createResource(params, ({ projects, by, days, pages }) => {
    const since = days ? new Date(Date.now() - Number(days) * DAY_MS).toISOString() : undefined;
    const stored = projects.filter((project) => !project.in_place);
    return loadDeletions(stored, { by: by || undefined, since }, pages);
  });
  reloadAfterEvents(refetch);

  const people = createMemo<string[]>((known) => {
    const users = (latestValue(deletions)?.groups ?? []).map(([{ by }]) => by.user);
    return [
      ...new Set([...known, by(), ...users].filter((user) => user !== null && user !== "")),
    ] as string[];
  }, []);
  const nameOf = (user: string) => (user === me()?.user ? texts().you : personName(user));
  /** The retention period, if all projects set the same one. */
  const retentionDays = () => {
    const all = new Set(projects().map((project) => project.history_days));
    return all.size === 1 ? [...all][0] : undefined;
  };
  const editable = () => projects().filter(isWritable);
  const openUndo = async () => (await import("./undo-dialog")).openUndoDialog(editable(), by());

  return (
    <>
      <header class="page-header">
        <div class="bar wrap deleted-bar">
          <h1 class="grow truncate">{texts().title}</h1>
          <Select
            label={texts().who}
            value={by()}
            options={[["", texts().anyone], ...people().map((user) => [user, nameOf(user)] as const)]}
            onChange={(user) => updateQuery({ by: user || undefined }, { replace: true })}
          />
          <Select
            label={texts().time}
            value={days()}
            options={[["", texts().anyTime], ...["1", "7", "30"].map((n) => [n, texts().days(n)] as const)]}
            onChange={(days) => updateQuery({ days: days || undefined }, { replace: true })}
          />
          <Show when={editable().length > 0}>
            <button class="btn" onClick={() => attempt(openUndo)}>
              {featureTexts().deleted.undo.title}
            </button>
          </Show>
        </div>
        <p class="small muted">
          {retentionDays() ? texts().retention(retentionDays()!) : texts().defaultRetention}
        </p>
      </header>
      <Switch>
        <Match when={deletions.error}>
          {(problem) => <ErrorState problem={problem() as Problem} onRetry={refetch} />}
        </Match>
        <Match when={!latestValue(deletions)}>
          <Skeleton />
        </Match>
        <Match when={latestValue(deletions)!.groups.length === 0}>
          <EmptyState title={texts().empty} text={texts().emptyHint} />
        </Match>
        <Match when={true}>
          <div class="deleted">
            <For each={latestValue(deletions)!.groups}>
              {(group) => <GroupCard group={group} onPurged={refetch} />}
            </For>
            <Show when={latestValue(deletions)!.hasMore}>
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
  const unsubscribe = onEvents(() => {
    timer ??= window.setTimeout(() => {
      timer = undefined;
      reload();
    }, RELOAD_THROTTLE_MS);
  });
  onCleanup(() => (unsubscribe(), clearTimeout(timer)));
}
