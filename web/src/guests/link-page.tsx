// A share link. Asks for its password if necessary, and then shows a folder, a file or the upload page.

import { Match, Show, Switch, onCleanup, onMount } from "solid-js";
import { pageUrl } from "../router";
import { Problem, contentUrl, setLinkCheck } from "../api/client";
import type { Entry } from "../api/types";
import { PasswordField } from "../components/field";
import { Form } from "../components/form";
import { Icon } from "../components/icon";
import { ErrorState } from "../components/states";
import { attempt } from "../components/toasts";
import { isPicture } from "../files/kinds";
import { displayName } from "../files/paths";
import { FileContent } from "../viewer/content";
import { FolderPage } from "./folder-page";
import { CardPage, WidePage, describeLink, token, type GuestLink } from "./layout";
import { download, link, loadLink, problem } from "./link";
import { featureTexts } from "../i18n/features";
import { UploadPage } from "./uploads";

const texts = () => featureTexts().guests.link;

export function LinkPage() {
  setLinkCheck(loadLink);
  onMount(loadLink);
  // The viewer, which has download links too, is rendered outside of this component.
  document.addEventListener("click", interceptDownload);
  onCleanup(() => document.removeEventListener("click", interceptDownload));

  return (
    <Switch>
      <Match when={problem()?.status === 401}>
        <CardPage title={texts().locked} text={texts().lockedHint}>
          <Form
            submitLabel={texts().open}
            onSubmit={(field) => sendPassword(field("password")).then(loadLink)}
          >
            <PasswordField label={texts().password} name="password" autocomplete="off" />
          </Form>
        </CardPage>
      </Match>
      <Match when={problem()?.status === 404}>
        <CardPage title={texts().gone} text={texts().goneHint} />
      </Match>
      <Match when={problem()}>{(problem) => <ErrorState problem={problem()} onRetry={loadLink} />}</Match>
      <Match when={link()?.entry?.type === "folder"}>
        <FolderPage link={link()!} />
      </Match>
      <Match when={link()?.entry}>{(file) => <FilePage link={link()!} file={file()} />}</Match>
      <Match when={link()}>{(link) => <UploadPage link={link()} />}</Match>
    </Switch>
  );
}

function interceptDownload(event: MouseEvent) {
  const anchor = (event.target as Element).closest<HTMLAnchorElement>("a[download]");
  if (!anchor) return;
  event.preventDefault();
  attempt(() => download(anchor.href, anchor.download));
}

/** Submits the form of the plain page, whose response sets the link's cookies. */
async function sendPassword(password: string) {
  const request = { method: "POST", body: new URLSearchParams({ password }) };
  const { status } = await fetch(pageUrl("s", token()), { ...request, redirect: "manual" }).catch(() => {
    throw Problem.from(0);
  });
  if (status === 403) throw new Error(texts().wrongPassword);
  if (status === 429) throw Problem.from(status, { code: "rate-limited" });
  if (status >= 500) throw Problem.from(status);
}

function FilePage(props: { link: GuestLink; file: Entry }) {
  const title = () => displayName(props.file.name);
  const text = () => describeLink(props.link, props.file.size);
  const downloadButton = () => (
    <a class="btn cta" href={contentUrl(token(), props.file.path)} download={props.file.name}>
      <Icon name="download" />
      {texts().download}
    </a>
  );
  return (
    // A preview would use up one of the link's downloads.
    <Show
      when={!props.link.downloads}
      fallback={
        <CardPage title={title()} text={text()}>
          {downloadButton()}
        </CardPage>
      }
    >
      <WidePage title={title()} text={text()} buttons={downloadButton()}>
        <div class="viewer" classList={{ themed: !isPicture(props.file) }}>
          <div class="viewer-content">
            <FileContent
              folder={{ project: token(), path: "", sort: "name", order: "asc" }}
              file={props.file}
              canWrite={false}
              onStep={() => {}}
              onClose={() => {}}
            />
          </div>
        </div>
      </WidePage>
    </Show>
  );
}
