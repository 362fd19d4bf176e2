// The audit log: who changed users, devices, projects and links, newest first.

import { For, Show, createSignal, onMount } from "solid-js";
import { api } from "../api/client";
import type { Project, Schemas } from "../api/types";
import { formatExactTime, formatDateTime } from "../format";
import { Card } from "../components/card";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n";
import { eventName } from "./events";

type AuditEvent = Schemas["Event"];

const PAGE_SIZE = 50;

const texts = () => featureTexts().admin.auditLog;

export function AuditLogCard(props: { projects: Project[] }) {
  const [events, setEvents] = createSignal<AuditEvent[]>([]);
  const [cursor, setCursor] = createSignal<string | null>(null);
  const load = () =>
    attempt(async () => {
      const query = { limit: PAGE_SIZE, cursor: cursor() ?? undefined };
      const page = await api.get("/api/audit", { query });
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

/** The log identifies devices, sessions and links by IDs, which mean nothing to a reader. */
const OPAQUE_ID = /^[0-9a-f]{16}$/;

function EventRow(props: { event: AuditEvent; projects: Project[] }) {
  const subject = () => {
    const { object, project } = props.event;
    const projectName = props.projects.find((candidate) => candidate.id === (project ?? object))?.name;
    return projectName ?? (OPAQUE_ID.test(object) ? undefined : object);
  };
  const details = () => {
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
        <small class="muted">{[subject(), ...details()].filter(Boolean).join(" · ")}</small>
      </span>
      <small class="muted num" title={formatExactTime(props.event.time)}>
        {formatDateTime(props.event.time)}
      </small>
    </li>
  );
}
