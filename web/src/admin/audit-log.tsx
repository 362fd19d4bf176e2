// The audit log: who changed users, devices, projects and links, newest first.

import { For, Show, createSignal, onMount } from "solid-js";
import { api } from "../api/client";
import type { Project, Schemas, User } from "../api/types";
import { formatExactTime, formatDateTime } from "../format";
import { Card } from "../components/card";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { unambiguousName } from "../people/names";
import { eventName } from "./events";

type AuditEvent = Schemas["Event"];

const PAGE_SIZE = 50;

const texts = () => featureTexts().admin.auditLog;

export function AuditLogCard(props: { projects: Project[]; people: User[] }) {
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
      <For each={events()}>{(event) => <EventRow event={event} {...props} />}</For>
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

function EventRow(props: { event: AuditEvent; projects: Project[]; people: User[] }) {
  const projectName = (id?: string | null) => props.projects.find((project) => project.id === id)?.name;
  const personName = (user: string) => texts().actors.get(user) ?? unambiguousName(props.people, user);
  const subject = () => projectName(props.event.object) ?? personName(props.event.object);
  const details = () => {
    const { event, project, outcome, reason, settings, address, others } = props.event;
    return [
      // Events about accounts are filed under `home`, but are not about that project.
      !event.startsWith("user-") && projectName(project),
      event === "limits-changed" && subject(),
      outcome === "failure" && (reason ?? texts().failed),
      settings.join(", "),
      address && texts().from(address),
      (others ?? 0) > 0 && texts().others(others!),
    ];
  };
  return (
    <li classList={{ warn: props.event.outcome === "failure" }}>
      <span class="grow">
        <span class="strong">{personName(props.event.actor)}</span> {eventName(props.event.event, subject())}
        <br />
        <small class="muted">{details().filter(Boolean).join(" · ")}</small>
      </span>
      <small class="muted num" title={formatExactTime(props.event.time)}>
        {formatDateTime(props.event.time)}
      </small>
    </li>
  );
}
