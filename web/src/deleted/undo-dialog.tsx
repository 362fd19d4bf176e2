// Takes back everything that one person or device has changed in a project: choose, preview, and undo.

import { For, Show, createMemo, createResource, createSignal } from "solid-js";
import { api, type Problem } from "../api/client";
import { refresh } from "../api/events";
import type { Project, Schemas, UndoResult } from "../api/types";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { latestValue } from "../components/latest-value";
import { ErrorState } from "../components/states";
import { displayName } from "../files/paths";
import { formatDateTime } from "../format";
import { loadMoments } from "../history/moments";
import { Action, PathList, SkippedList, Summary, type Row } from "../history/result";
import { countChanges, openResult, revertLastUndo } from "../history/result";
import { featureTexts } from "../i18n/features";
import { distinct, startingPoints } from "./undo-choices";
import { memberName } from "../people/names";

const texts = () => featureTexts().deleted.undo;

const HOUR_MS = 3_600_000;
const PERIODS_IN_HOURS = ["1", "24"];
const CUSTOM_TIME = "custom";
const MAX_STARTING_POINTS = 30;

type Option = [value: string, label: string];

interface Preview {
  project: string;
  filter: Schemas["ChangesToUndo"];
  /** Describes the project and the filter. */
  description: string;
  result: UndoResult;
}

/** Opens the dialog for the projects that the user can edit. `user` is the person to suggest. */
export function openUndoDialog(projects: Project[], user: string) {
  openDialog((close) => {
    const [preview, setPreview] = createSignal<Preview>();
    let form!: HTMLDivElement;
    const back = () => {
      setPreview(undefined);
      form.querySelector("select")?.focus();
    };
    return (
      <Dialog title={texts().title} onClose={close} isWide>
        <div ref={form} hidden={Boolean(preview())}>
          <FilterForm projects={projects} user={user} onPreview={setPreview} />
        </div>
        <Show when={preview()} keyed>
          {(preview) => (
            <>
              <p class="muted">{displayName(preview.description)}</p>
              <Report result={preview.result} summary={texts().willUndo} />
              <Action
                label={texts().run(countChanges(preview.result))}
                isPrimary
                isDisabled={countChanges(preview.result) === 0}
                run={() => undo(preview)}
              >
                <button class="btn" onClick={back}>
                  {texts().back}
                </button>
              </Action>
            </>
          )}
        </Show>
      </Dialog>
    );
  });
}

function postUndo(project: string, body: Schemas["ChangesToUndo"]): Promise<UndoResult> {
  return api.post("/api/projects/{project}/undo", { params: { project }, body });
}

async function undo({ project, filter }: Preview) {
  const result = await postUndo(project, filter).finally(refresh);
  async function takeBack() {
    const reverted = await revertLastUndo(project);
    openResult(texts().title, () => <Report result={reverted} summary={texts().tookBack} />);
  }
  // The server does not record an undo that changes nothing, so it would take back an earlier one.
  const canTakeBack = countChanges(result) > 0;
  const report = () => <Report result={result} summary={texts().undid} />;
  openResult(texts().title, report, canTakeBack ? takeBack : undefined);
}

/** The history also records changes by the server's commands, and by the guests of a link. */
function authorName(user: string): string {
  if (user.startsWith("link ")) return texts().guests(user.slice("link ".length));
  return memberName(user) ?? (user === "larder" ? texts().server : user);
}

function FilterForm(props: { projects: Project[]; user: string; onPreview: (preview: Preview) => void }) {
  const project = createChoice(() => props.projects.map(({ id, name }) => [id, name]));
  const [history, { refetch }] = createResource(project.value, (id) => loadMoments(id, ""));
  const moments = () => latestValue(history)?.moments ?? [];
  const user = createChoice(
    () => distinct(moments().map(({ by }) => by.user)).map((name) => [name, authorName(name)]),
    () => props.user,
  );
  const device = createChoice(() => {
    const names = distinct(moments().map(({ by }) => (by.user === user.value() ? by.device : null)));
    return [["", texts().allDevices], ...names.map((name): Option => [name, name])];
  });
  const points = createMemo(() =>
    startingPoints(moments(), user.value(), device.value()).slice(0, MAX_STARTING_POINTS),
  );
  const start = createChoice(() => [
    ...points().map(({ at, changes, by }): Option => [
      at,
      texts().moment(formatDateTime(at, "2-digit"), changes, by.device),
    ]),
    ...PERIODS_IN_HOURS.map((hours): Option => [hours, texts().hours(hours)]),
    [CUSTOM_TIME, texts().customTime],
  ]);
  const [customTime, setCustomTime] = createSignal("");

  async function preview() {
    const point = points().find(({ at }) => at === start.value());
    const time = start.value() === CUSTOM_TIME ? customTime() : Date.now() - Number(start.value()) * HOUR_MS;
    const since = point?.since ?? new Date(time).toISOString();
    const filter = { by: user.value(), device: device.value() || undefined, since };
    const [id, scope] = [project.value(), [project.label(), user.label(), device.label()].join(" · ")];
    const result = await postUndo(id, { ...filter, preview: true });
    const description = `${scope} · ${texts().from(formatDateTime(point?.at ?? result.since))}`;
    props.onPreview({ project: id, filter, description, result });
  }

  return (
    <form class="stack" onSubmit={(event) => event.preventDefault()}>
      <p class="muted">{texts().intro}</p>
      <ChoiceField label={texts().project} choice={project} autofocus />
      <Show when={history.error}>
        {(problem) => <ErrorState problem={problem() as Problem} onRetry={refetch} />}
      </Show>
      <Show when={user.value()} fallback={history.state === "ready" && <p>{texts().noHistory}</p>}>
        <ChoiceField label={texts().person} choice={user} />
        <ChoiceField label={texts().device} choice={device} />
        <ChoiceField label={texts().since} choice={start} />
        <Show when={start.value() === CUSTOM_TIME}>
          <Field
            label={texts().time}
            type="datetime-local"
            required
            value={customTime()}
            onChange={(event) => setCustomTime(event.currentTarget.value)}
          />
        </Show>
      </Show>
      <Action label={texts().preview} isPrimary isDisabled={history.loading || !user.value()} run={preview} />
    </form>
  );
}

type Choice = ReturnType<typeof createChoice>;

/** A selection among options that can change. If the selected option is missing, the first one counts. */
function createChoice(listOptions: () => Option[], suggest?: () => string) {
  const options = createMemo(listOptions);
  const [picked, pick] = createSignal<string>();
  const selected = () => options().find(([value]) => value === (picked() ?? suggest?.())) ?? options()[0];
  return { options, pick, value: () => selected()?.[0] ?? "", label: () => selected()?.[1] };
}

function ChoiceField(props: { label: string; choice: Choice; autofocus?: boolean }) {
  return (
    <label class="field">
      <span>{props.label}</span>
      <select
        class="input"
        autofocus={props.autofocus}
        onChange={(event) => props.choice.pick(event.currentTarget.value)}
      >
        <For each={props.choice.options()}>
          {([value, label]) => (
            <option value={value} selected={value === props.choice.value()}>
              {displayName(label)}
            </option>
          )}
        </For>
      </select>
    </label>
  );
}

/** Shows the counts, changes and skipped files of a preview or of a finished undo. */
function Report(props: { result: UndoResult; summary: (count: number) => string }) {
  const count = () => countChanges(props.result);
  const breakdown = () =>
    (["reverted", "restored", "moved", "removed"] as const)
      .filter((kind) => props.result[kind] > 0)
      .map((kind) => texts().counts[kind](props.result[kind]))
      .join(", ");
  const toRow = ({ action, path, from }: Schemas["UndoneChange"]): Row => [
    from ? `${from} → ${path}` : path,
    texts().actions[action],
  ];
  return (
    <>
      <Summary>{count() ? `${props.summary(count())} (${breakdown()})` : texts().nothing}</Summary>
      <SkippedList skipped={props.result} />
      <PathList title={texts().changes} rows={props.result.changes.map(toRow)} total={count()} />
    </>
  );
}
