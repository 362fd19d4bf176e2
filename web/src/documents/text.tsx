// The text viewer and editor. It updates when others save, and users with write access can just start typing.

import {
  Show,
  Suspense,
  createEffect,
  createSignal,
  lazy,
  on,
  onCleanup,
  onMount,
  untrack,
  type JSX,
} from "solid-js";
import { folderUrl, navigate } from "../router";
import { fetchContent } from "../api/client";
import type { Entry } from "../api/types";
import type { FolderParams } from "../files/folder";
import { displayName, localId, nameOf, parentOf } from "../files/paths";
import { showError, showToast } from "../components/toasts";
import { findProject } from "../layout/projects";
import { me } from "../session/session";
import { openFile } from "../viewer/open-file";
import { featureTexts } from "../i18n/features";
import { createDraft, hashOf } from "./draft";
import { decodeText, type PlainText } from "./plain-text";
import { Spinner } from "./spinner";
import { personName } from "../people/names";
import "./text.css";

const Markdown = lazy(() => import("./markdown"));
const Highlighted = lazy(() => import("./highlight"));

const texts = () => featureTexts().documents.text;

/** The size limits for syntax highlighting and for rendering Markdown. */
const MAX_HIGHLIGHT_BYTES = 200_000;
const MAX_MARKDOWN_BYTES = 500_000;

interface TextProps {
  folder: FolderParams;
  file: Entry;
  canWrite: boolean;
  /** Shown if the file turns out to be binary. */
  fallback: JSX.Element;
}

export default function Text(props: TextProps) {
  const { project, at } = untrack(() => props.folder);
  const { name, path, size } = untrack(() => props.file);
  const isMarkdown = /\.(md|markdown)$/i.test(name) && size <= MAX_MARKDOWN_BYTES;
  const isCode = /\.(?!txt$|log$|csv$)\w+$/i.test(name) && size <= MAX_HIGHLIGHT_BYTES;
  const [isSource, setSource] = createSignal(!isMarkdown || size === 0);
  /** `null` for a binary file. */
  const [plain, setPlain] = createSignal<PlainText | null>();
  const [loadError, setLoadError] = createSignal<string>();
  const draft = createDraft({ project, path, replaces: [] }, openCopy);
  const canEdit = () => props.canWrite && Boolean(plain()?.serialize);
  let generation = 0;
  let textarea: HTMLTextAreaElement | undefined;

  async function load() {
    const current = ++generation;
    const id = localId(props.file);
    try {
      const bytes = await fetchContent(project, path, { at });
      if (current === generation && draft.acceptRemote(id, hashOf(bytes)))
        setPlain(decodeText(bytes) ?? null);
    } catch (error) {
      if (plain() === undefined) setLoadError((error as Error).message);
      else showError(error);
    }
  }
  createEffect(on(() => props.file, load));
  onCleanup(draft.close);
  // Preload the upload client, which cannot be fetched once the connection is lost.
  if (untrack(() => props.canWrite)) import("tus-js-client").catch(() => {});

  function openCopy(copy: { project: string; path: string }) {
    const isBeside = copy.project === project && parentOf(copy.path) === parentOf(path);
    const folder = folderUrl(findProject(copy.project)?.name ?? copy.project, parentOf(copy.path));
    if (isBeside) openFile(nameOf(copy.path));
    else navigate(`${folder}?open=${encodeURIComponent(nameOf(copy.path))}`, { replace: true });
  }

  function onEdit(text: string) {
    // Ignore any load in flight, because it predates this edit.
    generation++;
    setPlain({ ...plain(), text });
    draft.edit(plain()!.serialize!(text));
  }

  function discardAndWatch() {
    const discarded = draft.discard();
    showToast(texts().discarded, () => createDraft({ ...discarded, replaces: [] }).close());
    textarea?.focus();
    load();
  }

  function status() {
    const [state, lockedBy] = [draft.state(), props.file.locked_by];
    const editor = draft.lockHolder() ?? (!state && lockedBy !== me()?.user ? lockedBy : null);
    if (editor !== null) return texts().editing(personName(editor!));
    if (state) return texts()[state];
    return (
      props.canWrite && isSource() && (canEdit() ? !isMarkdown && size > 0 && texts().hint : texts().readOnly)
    );
  }

  function bindTextarea(element: HTMLTextAreaElement) {
    textarea = element;
    createEffect(() => {
      const text = plain()?.text ?? "";
      // Assigning the same text would interrupt a phone's keyboard.
      if (element.value !== text) element.value = text;
    });
    // Focus only empty and Markdown files. Otherwise the textarea stays unfocused, so that the arrow keys
    // switch between files.
    if (size === 0 || isMarkdown) onMount(() => element.focus());
  }

  const placeholder = () => (
    <Show when={loadError()} fallback={<Spinner />}>
      <p class="card" role="alert">
        {loadError()}
      </p>
    </Show>
  );

  const field = () => (
    <textarea
      ref={bindTextarea}
      aria-label={displayName(name)}
      readOnly={!canEdit()}
      spellcheck={false}
      autocapitalize="off"
      onInput={(event) => onEdit(event.currentTarget.value)}
    />
  );

  return (
    <Show when={plain()} fallback={plain() === null ? props.fallback : placeholder()}>
      <div class="document">
        <div class="row wrap">
          <p class="grow" classList={{ "small muted": draft.lockHolder() === undefined }} role="status">
            {status()}
          </p>
          <Show when={draft.lockHolder() !== undefined}>
            <button class="btn" onClick={discardAndWatch}>
              {texts().watch}
            </button>
            <button class="btn cta" onClick={draft.saveAsCopy}>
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
                      isEditing={Boolean(draft.state())}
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
