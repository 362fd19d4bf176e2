// Who changed users, devices, projects and links. The newest is first.

import { For, Show, createSignal, onMount } from "solid-js";
import { call } from "../api/call";
import type { Page, Project, Schemas } from "../api/types";
import { exactly, moment } from "../format";
import { Card } from "../parts/card";
import { attempt } from "../parts/messages";
import { words } from "../words";
import { eventName } from "./events";

type Event = Schemas["Event"];

const pageSize = 50;

const texts = words({
  en: {
    title: "Who changed what",
    more: "Earlier",
    failed: "refused",
    from: (address: string) => `from ${address}`,
    others: (n: number) => `and ${n} more like it`,
  },
  de: {
    title: "Wer was geändert hat",
    more: "Frühere",
    failed: "abgelehnt",
    from: (address) => `von ${address}`,
    others: (n) => `und ${n} weitere`,
  },
});

export function LogCard(props: { projects: Project[] }) {
  const [events, setEvents] = createSignal<Event[]>([]);
  const [cursor, setCursor] = createSignal<string | null>(null);
  const load = () =>
    attempt(async () => {
      const query = { limit: pageSize, cursor: cursor() ?? undefined };
      const page = await call<Page<Event>>("GET", "/api/audit", { query });
      setEvents([...events(), ...page.items]);
      setCursor(page.next_cursor);
    });
  onMount(load);
  return (
    <Card title={texts().title}>
      <For each={events()}>{(event) => <EventRow event={event} projects={props.projects} />}</For>
      <Show when={cursor()}>
        <li>
          <button class="link" onClick={load}>
            {texts().more}
          </button>
        </li>
      </Show>
    </Card>
  );
}

/** Of devices, sessions and links, the log has ids, which say nothing to people. */
const id = /^[0-9a-f]{16}$/;

function EventRow(props: { event: Event; projects: Project[] }) {
  const about = () => {
    const { object, project } = props.event;
    const named = props.projects.find((one) => one.id === (project ?? object))?.name;
    return named ?? (id.test(object) ? undefined : object);
  };
  const facts = () => {
    const { outcome, reason, settings, address, others } = props.event;
    return [
      outcome === "failure" && (reason ?? texts().failed),
      settings.join(", "),
      address && texts().from(address),
      (others ?? 0) > 0 && texts().others(others!),
    ];
  };
  return (
    <li classList={{ warn: props.event.outcome === "failure" }}>
      <span class="grow">
        <span class="strong">{props.event.actor}</span> {eventName(props.event.event)}
        <br />
        <small class="dim">{[about(), ...facts()].filter(Boolean).join(" · ")}</small>
      </span>
      <small class="dim num" title={exactly(props.event.time)}>
        {moment(props.event.time)}
      </small>
    </li>
  );
}
