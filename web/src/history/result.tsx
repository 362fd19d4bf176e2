// Shows what a restore or an undo has done, and which paths it had to skip.

import { For, Show, createSignal, onMount, type JSX } from "solid-js";
import { api, type Problem } from "../api/client";
import { refresh } from "../api/events";
import type { Schemas, UndoResult } from "../api/types";
import { Dialog, openDialog } from "../components/dialog";
import { currentProgress, showError } from "../components/toasts";
import { displayName } from "../files/paths";
import { coreTexts } from "../i18n";
import { featureTexts } from "../i18n/features";
import "./result.css";

const texts = () => featureTexts().history.result;

/** The skipped paths of a restore or an undo. The list may be shorter than the count. */
export type Skipped = Pick<UndoResult, "problems" | "problem_count">;

/** Returns why a path was skipped, or `undefined` if the error code is not about a single path. */
export function reasonFor(code: string): string | undefined {
  return (texts().reasons as Record<string, string>)[code];
}

/** Returns the number of files and folders that an undo changes. */
export function countChanges({ restored, reverted, moved, removed }: UndoResult): number {
  return restored + reverted + moved + removed;
}

/** Takes back the user's last undo or restore of deleted files in a project. */
export function revertLastUndo(project: string): Promise<UndoResult> {
  const headers = { Prefer: "respond-async" };
  return api.delete("/api/projects/{project}/undo", { params: { project }, headers }).finally(refresh);
}

/** Lists the skipped paths in a dialog, if there are any. */
export function reportSkipped(title: string, skipped: Skipped) {
  if (skipped.problem_count > 0) openResult(title, () => <SkippedList skipped={skipped} />);
}

/** Opens a dialog with a result. `undo` adds a button that takes the operation back. */
export function openResult(title: string, content: () => JSX.Element, undo?: () => Promise<unknown>) {
  // Close the previous dialog properly, so that the focus still returns to the button that opened it.
  document.querySelector<HTMLDialogElement>("dialog.dialog")?.close();
  openDialog((close) => (
    <Dialog title={title} onClose={close} isWide>
      {content()}
      <Show when={undo}>{(run) => <Action label={texts().takeBack} run={() => run()().then(close)} />}</Show>
    </Dialog>
  ));
}

interface ActionProps {
  label: string;
  isPrimary?: boolean;
  isDisabled?: boolean;
  run: () => Promise<unknown>;
  /** Other buttons, which are disabled while the action runs. */
  children?: JSX.Element;
}

/** A dialog's button for a slow request. It shows the job's progress, because a dialog covers the toasts. */
export function Action(props: ActionProps) {
  const [isBusy, setBusy] = createSignal(false);
  const [problem, setProblem] = createSignal<Problem>();
  let button!: HTMLButtonElement;

  async function run(event: MouseEvent) {
    // The second half of a double click must not confirm the next step, whose button is in the same place.
    if (event.detail > 1 || button.form?.reportValidity() === false) return;
    setProblem(undefined);
    setBusy(true);
    await props.run().catch((error) => (button.isConnected ? setProblem(error) : showError(error)));
    setBusy(false);
    if (problem()) button.focus();
  }

  return (
    <>
      <Show when={problem()}>
        {(problem) => (
          <p class="danger" role="alert">
            {problem().message}
          </p>
        )}
      </Show>
      <Show when={isBusy()}>
        <div class="row">
          <span class="grow" role="status">
            {currentProgress()?.text ?? texts().working}
          </span>
          <Show when={currentProgress()}>
            <button class="btn" type="button" onClick={() => currentProgress()?.cancel?.()}>
              {coreTexts().components.toasts.cancel}
            </button>
          </Show>
        </div>
      </Show>
      <fieldset class="row wrap end dialog-actions" disabled={isBusy()}>
        {props.children}
        <button
          ref={button}
          class="btn"
          classList={{ cta: props.isPrimary }}
          disabled={props.isDisabled}
          onClick={run}
        >
          {props.label}
        </button>
      </fieldset>
    </>
  );
}

/** The first line of a result. It takes the focus, so that screen readers read it and Enter does nothing. */
export function Summary(props: { children: JSX.Element }) {
  let element!: HTMLParagraphElement;
  onMount(() => queueMicrotask(() => element.focus()));
  return (
    <p ref={element} class="strong result-summary" tabindex="-1">
      {props.children}
    </p>
  );
}

export function SkippedList(props: { skipped: Skipped }) {
  const toRow = ({ path, code, message }: Schemas["RestoreProblem"]): Row => [
    path,
    reasonFor(code) ?? message,
  ];
  return (
    <PathList
      title={texts().skipped(props.skipped.problem_count)}
      rows={props.skipped.problems.map(toRow)}
      total={props.skipped.problem_count}
      isWarning
    />
  );
}

export type Row = [path: string, note: string];

/** A scrolling list of paths. `total` includes the paths that the server only counted. */
export function PathList(props: { title: string; rows: Row[]; total: number; isWarning?: boolean }) {
  return (
    <Show when={props.total > 0}>
      <h3 classList={{ warn: props.isWarning }}>{props.title}</h3>
      <ul class="path-list" tabindex="0" aria-label={props.title}>
        <For each={props.rows}>
          {([path, note]) => (
            <li>
              {displayName(path)} <small class="muted">{displayName(note)}</small>
            </li>
          )}
        </For>
        <Show when={props.total > props.rows.length}>
          <li class="muted">{texts().more(props.total - props.rows.length)}</li>
        </Show>
      </ul>
    </Show>
  );
}
