// Leaves a file at the server for a receiver who is away: a link that ends after one download, or an hour.

import { Match, Show, Switch, createSignal } from "solid-js";
import { call, ofProject, type Problem } from "../api/call";
import type { Link, Project } from "../api/types";
import { change } from "../files/changes";
import { stemLength } from "../files/paths";
import { moment } from "../format";
import { projects } from "../frame/projects";
import { Copied } from "../parts/copied";
import { copy } from "../parts/copy";
import { Icon } from "../parts/icon";
import { reportProblem } from "../parts/messages";
import { addressOf } from "../sharing/links";
import { send } from "../uploads/send";
import { words } from "../words";

const texts = words({
  en: {
    away: "Is the receiver away?",
    leave: "Leave it as a link",
    seen: (project: string) => `The members of “${project}” see it while it lies there.`,
    sending: "Bringing it to the server",
    cancel: "Cancel",
    link: "link",
    ready: (end: string) => `This link works for one download, until ${end}. You can close this page.`,
  },
  de: {
    away: "Ist die andere Seite gerade nicht da?",
    leave: "Als Link hinterlegen",
    seen: (project) => `Die Mitglieder von „${project}“ sehen es, solange es dort liegt.`,
    sending: "Wird zum Server gebracht",
    cancel: "Abbrechen",
    link: "Link",
    ready: (end) => `Dieser Link gilt für einen Download, bis ${end}. Du kannst diese Seite schließen.`,
  },
});

interface Left {
  /** From 0 to 1. */
  part?: number;
  stop?: AbortController;
  link?: Link;
}

/** By the ids of the offers. They go on while the app shows other pages. */
const [parcels, setParcels] = createSignal<Record<string, Left | undefined>>({});

addEventListener("beforeunload", (event) => {
  if (Object.values(parcels()).some((one) => one?.stop)) event.preventDefault();
});

/** Returns true if the file of an offer lies at the server. */
export function hasParcel(offerId: string): boolean {
  return Boolean(parcels()[offerId]?.link);
}

/** Returns the project that keeps parcels: one that no other user sees, if there is one. */
function keeper(): Project | undefined {
  const writable = projects().filter(({ role }) => role !== "viewer");
  const rank = ({ role, members }: Project) => (role === "owner" ? 1 - 1 / members : members);
  return writable.sort((one, other) => rank(one) - rank(other))[0];
}

async function leave(id: string, file: File, { id: project }: Project) {
  const set = (left?: Left) => setParcels({ ...parcels(), [id]: left });
  const stop = new AbortController();
  set({ stop, part: 0 });
  try {
    const path = await freeName(project, file.name);
    const show = (bytes: number) => set({ stop, part: bytes / (file.size || 1) });
    await send({ project, path, file, replaces: 0 }, stop.signal, show);
    const body = { path, parcel: true };
    const link = await call<Link>("POST", ofProject(project, "shares"), { body }).catch(async (error) => {
      // Without a link, nothing would ever delete it.
      await change(project, [{ op: "delete", path }]).catch(() => {});
      throw error;
    });
    set({ link });
    await copy(addressOf(link)!);
  } catch (error) {
    set();
    if (!stop.signal.aborted) reportProblem(error);
  }
}

/** The file is deleted with its link, so it must not take the place of another one. */
async function freeName(project: string, name: string): Promise<string> {
  const stem = stemLength(name);
  for (let count = 1; ; count++) {
    const free = count === 1 ? name : `${name.slice(0, stem)} (${count})${name.slice(stem)}`;
    try {
      await call("GET", ofProject(project, "files", free), { query: { meta: true } });
    } catch (error) {
      if ((error as Problem).status === 404) return free;
      throw error;
    }
  }
}

/** `file` is given if it can be left now. */
export function Parcel(props: { id: string; file?: File }) {
  const left = () => parcels()[props.id];
  return (
    <Switch>
      <Match when={left()?.link}>
        {(link) => (
          <div class="receiver">
            <p role="status">{texts().ready(moment(link().expires!))}</p>
            <Copied label={texts().link} text={addressOf(link())!} />
          </div>
        )}
      </Match>
      <Match when={left()}>
        <div class="receiver">
          <p class="row">
            <span class="grow">{texts().sending}</span>
            <button class="btn icon" aria-label={texts().cancel} onClick={() => left()?.stop?.abort()}>
              <Icon name="close" />
            </button>
          </p>
          <progress value={left()?.part ?? 0} aria-label={texts().sending} />
        </div>
      </Match>
      <Match when={props.file && keeper()}>
        <p class="row wrap">
          <span class="dim">{texts().away}</span>
          <button class="link" onClick={() => leave(props.id, props.file!, keeper()!)}>
            {texts().leave}
          </button>
          <Show when={keeper()!.members > 1}>
            <small class="dim">{texts().seen(keeper()!.name)}</small>
          </Show>
        </p>
      </Match>
    </Switch>
  );
}
