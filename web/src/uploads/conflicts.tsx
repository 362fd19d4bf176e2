// One question about all files that exist already. Replacing is the first choice, because nothing gets lost.

import { For, Show, createSignal } from "solid-js";
import { iconOf } from "../files/kinds";
import { nameOf } from "../files/paths";
import { duration, number, size } from "../format";
import { projectCalled } from "../frame/projects";
import { Dialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { words } from "../words";
import type { Answer, Conflict, Question } from "./queue";

/** More are only counted. */
const shownMax = 50;

const texts = words({
  en: {
    title: (n: number) => (n === 1 ? "1 file exists already" : `${number(n)} files exist already`),
    safe: (days?: number) =>
      `Nothing is lost: replaced files stay as earlier versions${days ? ` for ${number(days)} days` : ""}.`,
    newer: (time: string) => `Yours is newer by ${time}`,
    older: (time: string) => `Yours is older by ${time}`,
    folder: "Here, this is a folder",
    sizes: (own: string, here: string) => `${own}, here ${here}`,
    more: (n: number) => `${number(n)} more`,
    same: (n: number) =>
      n === 1
        ? "1 other file is the same as here, so it is not sent."
        : `${number(n)} other files are the same as here, so they are not sent.`,
    skip: "Skip",
    skipAll: "Skip all",
    both: "Keep both",
    replace: "Replace",
    replaceAll: "Replace all",
    goOn: "Continue",
    choice: (name: string) => `What to do with ${name}`,
  },
  de: {
    title: (n) => (n === 1 ? "1 Datei gibt es schon" : `${number(n)} Dateien gibt es schon`),
    safe: (days) =>
      `Nichts geht verloren: Ersetzte Dateien bleiben${days ? ` ${number(days)} Tage` : ""} als Versionen.`,
    newer: (time) => `Deine ist ${time} neuer`,
    older: (time) => `Deine ist ${time} älter`,
    folder: "Hier ist das ein Ordner",
    sizes: (own, here) => `${own}, hier ${here}`,
    more: (n) => `${number(n)} weitere`,
    same: (n) =>
      n === 1
        ? "1 andere Datei ist wie hier und wird nicht gesendet."
        : `${number(n)} andere Dateien sind wie hier und werden nicht gesendet.`,
    skip: "Überspringen",
    skipAll: "Alle überspringen",
    both: "Beide behalten",
    replace: "Ersetzen",
    replaceAll: "Alle ersetzen",
    goOn: "Fortsetzen",
    choice: (name) => `Was mit ${name} geschieht`,
  },
});

export function Conflicts(props: { question: Question; onPostpone: () => void }) {
  const conflicts = () => props.question.conflicts;
  const days = () => projectCalled(props.question.target.project)?.history_days ?? undefined;
  /** What is chosen for single files. */
  const [choices, setChoices] = createSignal(new Map<Conflict, Answer>());
  const choose = (conflict: Conflict, answer: string) =>
    setChoices((all) => new Map(all).set(conflict, answer as Answer));
  const isForAll = () => [...choices().values()].every((answer) => answer === "replace");
  const answerAll = (answer: Answer) => () => props.question.answer(() => answer);
  const answerEach = () => props.question.answer((conflict) => choices().get(conflict) ?? "replace");
  return (
    <Dialog title={texts().title(conflicts().length)} onClose={props.onPostpone}>
      <p>{texts().safe(days())}</p>
      <ul class="conflicts">
        <For each={conflicts().slice(0, shownMax)}>
          {(conflict) => (
            <li>
              <Icon {...iconOf(conflict.entry)} />
              <span class="grow">
                <span class="clip">{nameOf(conflict.path)}</span>
                <small class="dim clip">{difference(conflict)}</small>
              </span>
              <select
                aria-label={texts().choice(nameOf(conflict.path))}
                onChange={(event) => choose(conflict, event.currentTarget.value)}
              >
                <option value="replace">{texts().replace}</option>
                <option value="keep_both">{texts().both}</option>
                <option value="skip">{texts().skip}</option>
              </select>
            </li>
          )}
        </For>
        <Show when={conflicts().length > shownMax}>
          <li class="dim">{texts().more(conflicts().length - shownMax)}</li>
        </Show>
      </ul>
      <Show when={props.question.same > 0}>
        <p class="small dim">{texts().same(props.question.same)}</p>
      </Show>
      <div class="row end wrap">
        <button class="btn quiet" onClick={answerAll("skip")}>
          {texts().skipAll}
        </button>
        <button class="btn" onClick={answerAll("keep_both")}>
          {texts().both}
        </button>
        <button class="btn cta" autofocus onClick={answerEach}>
          {isForAll() ? texts().replaceAll : texts().goOn}
        </button>
      </div>
    </Dialog>
  );
}

function difference({ file, entry }: Conflict): string {
  if (entry.type === "folder") return texts().folder;
  const seconds = (file.lastModified - Date.parse(entry.modified_at)) / 1000;
  const time = duration(Math.abs(seconds));
  const age = seconds > 0 ? texts().newer(time) : texts().older(time);
  return [age, texts().sizes(size(file.size), size(entry.size))].join(" · ");
}
