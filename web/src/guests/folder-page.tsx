// A shared folder, in the members' list, gallery and viewer.

import { For, Match, Show, Switch, createMemo, createSignal, onCleanup } from "solid-js";
import { folderUrl, navigate, route } from "../router";
import { contentUrl, encodeSegment } from "../api/client";
import { onEvents } from "../api/events";
import type { Entry } from "../api/types";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { EmptyState, ErrorState, Skeleton } from "../components/states";
import { attempt } from "../components/toasts";
import type { ListHandle } from "../components/virtual-list";
import { createCommands } from "../files/commands";
import { createDrag } from "../files/drag";
import { createFolder, type FolderParams, type SortKey } from "../files/folder";
import { createListKeyboard } from "../files/keyboard";
import { FileList } from "../files/list";
import { displayName } from "../files/paths";
import { createSelection } from "../files/selection";
import { SelectionBar } from "../files/selection-bar";
import { createFolderView } from "../files/view";
import { coreTexts } from "../i18n";
import { Gallery } from "../photos/gallery";
import { openFile, openFileName } from "../viewer/open-file";
import { Viewer } from "../viewer/viewer";
import { WidePage, describeLink, token, type GuestLink } from "./layout";
import { download } from "./link";
import { featureTexts } from "../i18n/features";
import { GuestUploads, addFiles } from "./uploads";

const texts = () => featureTexts().guests.link;

/** Proxies commonly reject URLs above 8 KiB. */
const MAX_URL_LENGTH = 8000;

export function FolderPage(props: { link: GuestLink }) {
  const names = () => route().segments.slice(2);
  const path = () => names().join("/");
  /** Previews would use up the downloads of a link that has a limit. */
  const hasPreviews = () => !props.link.downloads;
  const view = createFolderView(() => `${token()}/${path()}`);
  const isGallery = () => hasPreviews() && view.isGallery();
  const params = createMemo(
    (): FolderParams => ({
      project: token(),
      path: path(),
      sort: isGallery() ? "taken_at" : ((route().query.get("sort") ?? "name") as SortKey),
      order: isGallery() || route().query.get("order") === "desc" ? "desc" : "asc",
      hidesThumbnails: !hasPreviews(),
    }),
    undefined,
    { equals: (a, b) => JSON.stringify(a) === JSON.stringify(b) },
  );
  const folder = createFolder(() => params());
  view.detectPhotos(folder);
  const selection = createSelection(folder);
  const commands = {
    ...createCommands({
      folder,
      selection,
      open,
      download: downloadEntries,
      canWrite: () => false,
      rename() {},
    }),
    openHistory() {},
  };
  let listHandle: ListHandle | undefined;
  const listProps = {
    folder,
    selection,
    drag: createDrag(token),
    renaming: undefined,
    onRename() {},
    onHandle: (handle: ListHandle) => (listHandle = handle),
    onKeyDown: createListKeyboard({
      folder,
      selection,
      commands,
      open,
      listHandle: () => listHandle,
      toggleView: view.toggle,
    }),
    onOpen: open,
    onMenu: (event: MouseEvent, entry: Entry) => openMenu(event, entry.name, commands.forEntry(entry)),
  };
  const zipUrl = () => `${contentUrl(token(), path())}?zip`;

  function open(entry: Entry) {
    if (entry.type === "folder") navigate(folderUrl(token(), entry.path));
    else if (hasPreviews()) openFile(entry.name);
    else attempt(() => download(contentUrl(token(), entry.path)));
  }

  async function downloadEntries(_: string, entries: Entry[]) {
    if (entries.length === 1 && entries[0]!.type !== "folder")
      return download(contentUrl(token(), entries[0]!.path));
    if (entries.length === folder.total()) return download(zipUrl());
    if (props.link.downloads) throw new Error(texts().noSelection);
    const url = `${zipUrl()}=${entries.map((entry) => encodeSegment(entry.name)).join("/")}`;
    if (url.length > MAX_URL_LENGTH) throw new Error(texts().tooMany);
    await download(url);
  }

  function scrollTo(index: number) {
    selection.selectOnly(index, false);
    listHandle?.scrollToIndex(index);
  }

  // The total size is known only for the shared folder itself, and only until the guest adds to it.
  const [hasGrown, setGrown] = createSignal(false);
  onCleanup(onEvents(() => setGrown(true)));
  const size = () => (path() || hasGrown() ? undefined : props.link.entry!.total_size);
  const count = () => (folder.total() ? coreTexts().files.folderHeader.items(folder.total()!) : undefined);
  const titles = () => [props.link.name, ...names()].map(displayName);

  return (
    <WidePage
      title={titles().at(-1)!}
      text={describeLink(props.link, size(), count())}
      breadcrumbs={
        <nav class="breadcrumbs" aria-label={coreTexts().files.breadcrumbs.path}>
          <For each={titles().slice(0, -1)}>
            {(title, depth) => (
              <>
                <a class="truncate" href={folderUrl(token(), names().slice(0, depth()).join("/"))}>
                  {title}
                </a>
                <Icon name="right" small />
              </>
            )}
          </For>
        </nav>
      }
      buttons={
        <>
          <Show when={hasPreviews()}>
            <button
              class="btn icon"
              aria-label={coreTexts().files.folderHeader.gallery}
              aria-pressed={isGallery()}
              onClick={view.toggle}
            >
              <Icon name="gallery" />
            </button>
          </Show>
          {/* Uploads always go into the shared folder itself. */}
          <Show when={props.link.accepts_uploads && !path()}>
            <button class="btn" onClick={addFiles}>
              <Icon name="upload" class="desktop-only" />
              {featureTexts().guests.uploads.add}
            </button>
          </Show>
          <Show when={folder.total() !== 0 && !folder.problem()}>
            <a class="btn cta" href={zipUrl()} download="">
              <Icon name="download" />
              {texts().downloadAll}
            </a>
          </Show>
        </>
      }
    >
      <SelectionBar selection={selection} commands={commands} />
      <Switch fallback={<FileList {...listProps} total={folder.total() ?? 0} />}>
        <Match when={folder.problem()?.status === 404}>
          <EmptyState title={coreTexts().files.page.missing} text={coreTexts().files.page.missingHint} />
        </Match>
        <Match when={folder.problem()}>
          {(problem) => <ErrorState problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Skeleton />
        </Match>
        <Match when={folder.total() === 0}>
          <EmptyState title={texts().empty} />
        </Match>
        <Match when={isGallery()}>
          <Gallery {...listProps} total={folder.total()!} />
        </Match>
      </Switch>
      <Show when={props.link.accepts_uploads}>
        <GuestUploads link={props.link} />
      </Show>
      <Show when={hasPreviews() && openFileName()}>
        {(name) => <Viewer folder={folder} commands={commands} name={name()} onSelect={scrollTo} />}
      </Show>
    </WidePage>
  );
}
