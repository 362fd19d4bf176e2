// A text in the viewer. It follows what others save, and those who may change the file just begin to type.

import { Show, Suspense, createEffect, createSignal, lazy, on, onCleanup, onMount, type JSX } from "solid-js";
import { bytesOf } from "../api/call";
import type { Entry } from "../api/types";
import type { FolderAddress } from "../files/folder";
import { visible } from "../files/paths";
import { attempt, report } from "../parts/messages";
import { me } from "../session/session";
import { openFile } from "../viewer/opened";
import { words } from "../words";
import { createDraft, hashOf } from "./draft";
import { plainText, type PlainText } from "./plain-text";
import "./text.css";

const Markdown = lazy(() => import("./markdown"));
const Highlighted = lazy(() => import("./highlight"));

const texts = words({
  en: {
    hint: "Click into the text to change it",
    unsaved: "Not saved yet",
    saved: "Saved",
    editing: (who: string) => `${who || "A program"} is editing.`,
    watch: "Watch",
    copy: "Make a copy",
    dropped: "Dropped what you typed",
    fixed: "Read-only: saving would change its encoding or its line ends.",
    edit: "Edit",
    source: "Source",
  },
  de: {
    hint: "Klicke in den Text, um ihn zu ändern",
    unsaved: "Noch nicht gespeichert",
    saved: "Gespeichert",
    editing: (who) => `${who || "Ein Programm"} bearbeitet das gerade.`,
    watch: "Zusehen",
    copy: "Kopie anlegen",
    dropped: "Deine Eingabe wurde verworfen",
    fixed: "Nur lesbar: Speichern würde die Kodierung oder die Zeilenenden ändern.",
    edit: "Bearbeiten",
    source: "Quelltext",
  },
});

/** The longest files that get colours, and that are shown as Markdown, in bytes. */
const colouredMax = 200_000;
const markdownMax = 500_000;

interface TextProps {
  folder: FolderAddress;
  file: Entry;
  canWrite: boolean;
  /** Stands for a file that is not a text after all. */
  fallback: JSX.Element;
}

export default function Text(props: TextProps) {
  const { project, at } = props.folder;
  const { name, path, size } = props.file;
  const isMarkdown = /\.(md|markdown)$/i.test(name) && size <= markdownMax;
  const isCode = /\.(?!txt$|log$|csv$)\w+$/i.test(name) && size <= colouredMax;
  const [isSource, setSource] = createSignal(!isMarkdown || size === 0);
  /** `null` for a file without a text. */
  const [plain, setPlain] = createSignal<PlainText | null>();
  const draft = createDraft({ project, path, replaces: [] }, openFile);
  const canEdit = () => props.canWrite && Boolean(plain()?.content);
  let loads = 0;
  let area: HTMLTextAreaElement | undefined;

  const load = () =>
    attempt(async () => {
      const own = ++loads;
      const bytes = await bytesOf(project, path, { at });
      if (own === loads && draft.follow(hashOf(bytes))) setPlain(plainText(bytes) ?? null);
    });
  createEffect(on(() => props.file, load));
  onCleanup(draft.close);
  // It could not be loaded once the connection is lost.
  if (props.canWrite) import("tus-js-client").catch(() => {});

  function type(text: string) {
    // What is on its way is older than this.
    loads++;
    setPlain({ ...plain(), text });
    draft.type(plain()!.content!(text));
  }

  function watch() {
    const dropped = draft.drop();
    report(texts().dropped, () => createDraft({ ...dropped, replaces: [] }).close());
    area?.focus();
    load();
  }

  function status() {
    const [state, locker] = [draft.state(), props.file.locked_by];
    const who = draft.holder() ?? (!state && locker !== me()?.user ? locker : null);
    if (who !== null) return texts().editing(who!);
    if (state) return texts()[state];
    return (
      props.canWrite && isSource() && (canEdit() ? !isMarkdown && size > 0 && texts().hint : texts().fixed)
    );
  }

  function begin(made: HTMLTextAreaElement) {
    area = made;
    createEffect(() => {
      const text = plain()?.text ?? "";
      // Setting the same text would interrupt the keyboard of a phone.
      if (made.value !== text) made.value = text;
    });
    // Otherwise, the arrows lead to other files.
    if (size === 0 || isMarkdown) onMount(() => made.focus());
  }

  const field = () => (
    <textarea
      ref={begin}
      aria-label={visible(name)}
      readOnly={!canEdit()}
      spellcheck={false}
      autocapitalize="off"
      onInput={(event) => type(event.currentTarget.value)}
    />
  );

  return (
    <Show when={plain()} fallback={<Show when={plain() === null}>{props.fallback}</Show>}>
      <div class="document">
        <div class="row wrap">
          <p class="grow" classList={{ "small dim": draft.holder() === undefined }} role="status">
            {status()}
          </p>
          <Show when={draft.holder() !== undefined}>
            <button class="btn" onClick={watch}>
              {texts().watch}
            </button>
            <button class="btn cta" onClick={draft.copy}>
              {texts().copy}
            </button>
          </Show>
          <Show when={isMarkdown}>
            <button class="btn" aria-pressed={isSource()} onClick={() => setSource(!isSource())}>
              {canEdit() ? texts().edit : texts().source}
            </button>
          </Show>
        </div>
        <Show
          when={isSource()}
          fallback={<Markdown text={plain()?.text ?? ""} folder={props.folder} name={name} />}
        >
          <Show when={isCode} fallback={field()}>
            <div class="code">
              <div>
                <pre aria-hidden="true">
                  <Suspense fallback={plain()?.text}>
                    <Highlighted
                      text={plain()?.text ?? ""}
                      language={name}
                      isTyped={Boolean(draft.state())}
                    />
                  </Suspense>
                  {"\n"}
                </pre>
                {field()}
              </div>
            </div>
          </Show>
        </Show>
      </div>
    </Show>
  );
}
