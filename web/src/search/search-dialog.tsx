// Searches all projects as the user types.

import { For, Show, createEffect, createSignal, on } from "solid-js";
import { route, navigate, pageUrl } from "../router";
import type { PlacedEntry } from "../api/types";
import { iconOf } from "../files/kinds";
import { nameOf, displayName } from "../files/paths";
import { openEntry, formatLocation, showInFolder } from "../files/locations";
import { formatRelativeTime } from "../format";
import { findProject } from "../layout/projects";
import { Dialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { featureTexts } from "../i18n/features";
import {
  createSearch,
  rememberSearch,
  recentSearches,
  splitAtMatches,
  type KindFilter,
  type SearchQuery,
} from "./search";
import "./search.css";

const texts = () => featureTexts().search.searchDialog;

const MAX_RESULTS = 8;
const kinds: KindFilter[] = ["image", "document", "folder"];

export function SearchDialog(props: { onClose: () => void }) {
  const [criteria, setCriteria] = createSignal<SearchQuery>({ q: "", limit: MAX_RESULTS });
  const [active, setActive] = createSignal(0);
  const [results] = createSearch(criteria);
  const hits = () => (criteria().q.trim() ? (results.latest?.items ?? []) : []);
  createEffect(on(hits, () => setActive(0)));

  /** The project on the current page, to which the search can be limited. */
  const currentProject = () => (route().segments[0] === "p" ? findProject(route().segments[1]!) : undefined);
  const change = (part: Partial<SearchQuery>) => setCriteria((previous) => ({ ...previous, ...part }));

  function closeAnd(action: () => void) {
    rememberSearch(criteria().q.trim());
    props.onClose();
    action();
  }

  function showAll() {
    const { q, project, kind, days } = criteria();
    const query = new URLSearchParams({ q, ...(project && { project }), ...(kind && { kind }) });
    if (days) query.set("days", String(days));
    closeAnd(() => navigate(`${pageUrl("search")}?${query}`));
  }

  function onKeyDown(event: KeyboardEvent) {
    const steps: Record<string, number> = { ArrowDown: 1, ArrowUp: -1 };
    const step = steps[event.key];
    const count = hits().length;
    if (step && count > 0) setActive((active() + step + count) % count);
    else if (event.key === "Enter" && hits()[active()]) choose(hits()[active()]!, event.altKey);
    else return;
    event.preventDefault();
  }

  function choose(entry: PlacedEntry, inFolder: boolean) {
    closeAnd(() => (inFolder ? showInFolder(entry) : openEntry(entry)));
  }

  return (
    <Dialog title={texts().title} hideTitle onClose={props.onClose}>
      <div class="input search-field">
        <Icon name="search" />
        <input
          class="grow bare"
          type="search"
          role="combobox"
          aria-label={texts().title}
          aria-expanded={hits().length > 0}
          aria-controls="hits"
          aria-activedescendant={hits().length > 0 ? `hit-${active()}` : undefined}
          autocomplete="off"
          autofocus
          value={criteria().q}
          onInput={(event) => change({ q: event.currentTarget.value })}
          onKeyDown={onKeyDown}
        />
        <kbd class="desktop-only">Esc</kbd>
        <button class="btn icon phone-only" aria-label={texts().close} onClick={() => props.onClose()}>
          <Icon name="close" />
        </button>
      </div>
      <div class="row chips">
        <Chip
          isActive={!criteria().project}
          name={texts().all}
          onToggle={() => change({ project: undefined })}
        />
        <Show when={currentProject()}>
          {(project) => (
            <Chip
              isActive={criteria().project === project().id}
              name={texts().inside(project().name)}
              onToggle={(isActive) => change({ project: isActive ? project().id : undefined })}
            />
          )}
        </Show>
        <For each={kinds}>
          {(kind) => (
            <Chip
              isActive={criteria().kind === kind}
              name={texts()[kind]}
              onToggle={(isActive) => change({ kind: isActive ? kind : undefined })}
            />
          )}
        </For>
        <Chip
          isActive={criteria().days === 31}
          name={texts().month}
          onToggle={(isActive) => change({ days: isActive ? 31 : undefined })}
        />
      </div>
      <Show when={criteria().q.trim()} fallback={<RecentSearches onSelect={(q) => change({ q })} />}>
        <ul id="hits" class="hits" role="listbox" aria-label={texts().title}>
          <For each={hits()}>
            {(entry, index) => (
              <li
                id={`hit-${index()}`}
                role="option"
                aria-selected={index() === active()}
                onClick={(event) => choose(entry, event.altKey)}
                onPointerMove={() => setActive(index())}
              >
                <Hit entry={entry} q={criteria().q} />
              </li>
            )}
          </For>
        </ul>
        <div class="row small muted">
          <span class="grow" role="status">
            {results.error?.message ??
              (results.latest &&
                (results.latest.total === 0 ? texts().none : texts().results(results.latest.total ?? null)))}
          </span>
          <span class="desktop-only">
            <kbd>Enter</kbd> {texts().open}
          </span>
          <span class="desktop-only">
            <kbd>Alt Enter</kbd> {texts().inFolder}
          </span>
          <Show when={(results.latest?.total ?? MAX_RESULTS + 1) > MAX_RESULTS}>
            <button class="btn" onClick={showAll}>
              {texts().showAll}
            </button>
          </Show>
        </div>
      </Show>
    </Dialog>
  );
}

function Chip(props: { name: string; isActive: boolean; onToggle: (isActive: boolean) => void }) {
  return (
    <button
      class="tag"
      classList={{ on: props.isActive }}
      aria-pressed={props.isActive}
      onClick={() => props.onToggle(!props.isActive)}
    >
      {props.name}
    </button>
  );
}

function Hit(props: { entry: PlacedEntry; q: string }) {
  const parts = () => splitAtMatches(displayName(nameOf(props.entry.path)), props.q);
  return (
    <>
      <Icon {...iconOf(props.entry)} />
      <span class="grow truncate">
        <For each={parts()}>{(part, index) => <>{index() % 2 ? <mark>{part}</mark> : part}</>}</For>
        <br />
        <small class="muted">{formatLocation(props.entry)}</small>
      </span>
      <small class="muted desktop-only">{formatRelativeTime(props.entry.modified_at)}</small>
    </>
  );
}

function RecentSearches(props: { onSelect: (q: string) => void }) {
  return (
    <Show when={recentSearches().length > 0}>
      <ul class="hits" aria-label={texts().last}>
        <For each={recentSearches()}>
          {(q) => (
            <li>
              <button class="row grow" onClick={() => props.onSelect(q)}>
                <Icon name="clock" />
                {q}
              </button>
            </li>
          )}
        </For>
      </ul>
    </Show>
  );
}
