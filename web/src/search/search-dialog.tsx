// Searches everything while the user types.

import { For, Show, createEffect, createSignal, on } from "solid-js";
import { address, go, to } from "../address";
import type { PlacedEntry } from "../api/types";
import { iconOf } from "../files/kinds";
import { nameOf, visible } from "../files/paths";
import { openEntry, placeText, showInFolder } from "../files/places";
import { number, when } from "../format";
import { projectCalled } from "../frame/projects";
import { Dialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { createSearch, remember, remembered, split, type KindFilter, type Search } from "./matches";
import "./search.css";

const texts = words({
  en: {
    title: "Search everything",
    all: "All projects",
    inside: (name: string) => `In ${name}`,
    image: "Pictures",
    document: "Documents",
    folder: "Folders",
    month: "Changed this month",
    results: (n: number | null) =>
      n === null ? "More than 2,000 results" : n === 1 ? "1 result" : `${number(n)} results`,
    none: "Nothing has this in its name.",
    last: "Last searches",
    open: "open",
    inFolder: "show in its folder",
    showAll: "Show all",
    close: "Close",
  },
  de: {
    title: "Alles durchsuchen",
    all: "Alle Projekte",
    inside: (name) => `In ${name}`,
    image: "Bilder",
    document: "Dokumente",
    folder: "Ordner",
    month: "Diesen Monat geändert",
    results: (n) => (n === null ? "Mehr als 2.000 Treffer" : n === 1 ? "1 Treffer" : `${number(n)} Treffer`),
    none: "Nichts hat das im Namen.",
    last: "Letzte Suchen",
    open: "öffnen",
    inFolder: "im Ordner zeigen",
    showAll: "Alle zeigen",
    close: "Schließen",
  },
});

const shownMax = 8;
const kinds: KindFilter[] = ["image", "document", "folder"];

export function SearchDialog(props: { onClose: () => void }) {
  const [asked, setAsked] = createSignal<Search>({ q: "", limit: shownMax });
  const [active, setActive] = createSignal(0);
  const [found] = createSearch(asked);
  const hits = () => (asked().q.trim() ? (found.latest?.items ?? []) : []);
  createEffect(on(hits, () => setActive(0)));

  /** The project that the page shows, to search only there. */
  const here = () => (address().steps[0] === "p" ? projectCalled(address().steps[1]!) : undefined);
  const change = (part: Partial<Search>) => setAsked((now) => ({ ...now, ...part }));

  function leave(then: () => void) {
    remember(asked().q.trim());
    props.onClose();
    then();
  }

  function showAll() {
    const { q, project, kind, days } = asked();
    const query = new URLSearchParams({ q, ...(project && { project }), ...(kind && { kind }) });
    if (days) query.set("days", String(days));
    leave(() => go(`${to("search")}?${query}`));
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
    leave(() => (inFolder ? showInFolder(entry) : openEntry(entry)));
  }

  return (
    <Dialog title={texts().title} isBare onClose={props.onClose}>
      <div class="input find">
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
          value={asked().q}
          onInput={(event) => change({ q: event.currentTarget.value })}
          onKeyDown={onKeyDown}
        />
        <kbd class="desk">Esc</kbd>
        <button class="btn icon phone" aria-label={texts().close} onClick={() => props.onClose()}>
          <Icon name="close" />
        </button>
      </div>
      <div class="row chips">
        <Chip isOn={!asked().project} name={texts().all} onPick={() => change({ project: undefined })} />
        <Show when={here()}>
          {(project) => (
            <Chip
              isOn={asked().project === project().id}
              name={texts().inside(project().name)}
              onPick={(isOn) => change({ project: isOn ? project().id : undefined })}
            />
          )}
        </Show>
        <For each={kinds}>
          {(kind) => (
            <Chip
              isOn={asked().kind === kind}
              name={texts()[kind]}
              onPick={(isOn) => change({ kind: isOn ? kind : undefined })}
            />
          )}
        </For>
        <Chip
          isOn={asked().days === 31}
          name={texts().month}
          onPick={(isOn) => change({ days: isOn ? 31 : undefined })}
        />
      </div>
      <Show when={asked().q.trim()} fallback={<LastSearches onPick={(q) => change({ q })} />}>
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
                <Hit entry={entry} q={asked().q} />
              </li>
            )}
          </For>
        </ul>
        <div class="row small dim">
          <span class="grow" role="status">
            {found.error?.message ??
              (found.latest &&
                (found.latest.total === 0 ? texts().none : texts().results(found.latest.total)))}
          </span>
          <span class="desk">
            <kbd>Enter</kbd> {texts().open}
          </span>
          <span class="desk">
            <kbd>Alt Enter</kbd> {texts().inFolder}
          </span>
          <Show when={(found.latest?.total ?? shownMax + 1) > shownMax}>
            <button class="btn" onClick={showAll}>
              {texts().showAll}
            </button>
          </Show>
        </div>
      </Show>
    </Dialog>
  );
}

function Chip(props: { name: string; isOn: boolean; onPick: (isOn: boolean) => void }) {
  return (
    <button
      class="tag"
      classList={{ on: props.isOn }}
      aria-pressed={props.isOn}
      onClick={() => props.onPick(!props.isOn)}
    >
      {props.name}
    </button>
  );
}

function Hit(props: { entry: PlacedEntry; q: string }) {
  const parts = () => split(visible(nameOf(props.entry.path)), props.q);
  return (
    <>
      <Icon {...iconOf(props.entry)} />
      <span class="grow clip">
        {parts()[0]}
        <mark>{parts()[1]}</mark>
        {parts()[2]}
        <br />
        <small class="dim">{placeText(props.entry)}</small>
      </span>
      <small class="dim desk">{when(props.entry.modified_at)}</small>
    </>
  );
}

function LastSearches(props: { onPick: (q: string) => void }) {
  return (
    <Show when={remembered().length > 0}>
      <ul class="hits" aria-label={texts().last}>
        <For each={remembered()}>
          {(q) => (
            <li>
              <button class="row grow" onClick={() => props.onPick(q)}>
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
