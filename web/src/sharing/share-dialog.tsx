// Shares a file or folder with the project's members, or with anyone through a link.

import { Show, createSignal, onMount, untrack } from "solid-js";
import type { Link, Project } from "../api/types";
import { findProject } from "../layout/projects";
import { Members } from "../people/members";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "./address-warning";
import { LinkSettings } from "./link-settings";
import { linkUrl, linksTo, loadLinks, createLink, removeLink } from "./links";

const texts = () => featureTexts().sharing.shareDialog;

/** The file or folder to share. The path is empty for a whole project. */
export interface ShareTarget {
  project: string;
  path: string;
  name: string;
  isFolder: boolean;
  /** The link to show. The default is the first one without a download limit. */
  linkId?: string;
}

export function openShareDialog(target: ShareTarget) {
  const project = findProject(target.project);
  if (project) openDialog((close) => <ShareDialog {...target} projectInfo={project} onClose={close} />);
}

function ShareDialog(props: ShareTarget & { projectInfo: Project; onClose: () => void }) {
  const [status, setStatus] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);
  const [linkId, setLinkId] = createSignal(untrack(() => props.linkId));
  const entryLinks = () => linksTo(props.projectInfo.id, props.path);
  const link = () => entryLinks().find((item) => (linkId() ? item.id === linkId() : item.downloads == null));
  onMount(() => runWithStatus(loadLinks));

  /** Runs a change and shows the result inline, because the dialog covers the toasts. */
  async function runWithStatus(change: () => Promise<string | void>) {
    setBusy(true);
    try {
      setStatus((await change()) ?? undefined);
    } catch (error) {
      setStatus((error as Error).message);
    }
    setBusy(false);
  }

  async function copyLink(shareLink: Link): Promise<string> {
    const isCopied = await copyToClipboard(linkUrl(shareLink)!);
    return isCopied ? texts().copied(shareLink.expires ?? null) : texts().made;
  }

  async function toggle(): Promise<string> {
    const existing = link();
    if (!existing) {
      const created = await createLink(props.projectInfo.id, props.path);
      setLinkId(created.id);
      return copyLink(created);
    }
    await removeLink(existing);
    return texts().stopped;
  }

  function describeLink(shareLink: Link | undefined): string {
    if (!shareLink) return entryLinks().some((item) => item.downloads) ? texts().limited : texts().off;
    return shareLink.opened > 0 ? texts().opened(shareLink.opened) : texts().never;
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <Members
        project={props.projectInfo}
        path={props.path}
        isFolder={props.isFolder}
        onClose={props.onClose}
      />
      <Show when={link()}>
        <AddressWarning />
      </Show>
      <section class="card" aria-label={texts().anyone}>
        <header>
          <Icon name="link" class="ok" />
          <span class="grow">
            <span class="strong">{texts().anyone}</span>
            <br />
            <small class="muted" role="status">
              {status() ?? describeLink(link())}
            </small>
          </span>
          <button
            class="switch"
            role="switch"
            aria-checked={link() !== undefined}
            aria-label={texts().anyone}
            disabled={isBusy()}
            onClick={() => runWithStatus(toggle)}
          />
        </header>
        <Show when={link()}>
          {(shareLink) => (
            <ul>
              <li>
                <Show when={linkUrl(shareLink())} fallback={<span class="small muted">{texts().noUrl}</span>}>
                  {(url) => (
                    <>
                      <span class="grow truncate">{url().replace(/^https?:\/\//, "")}</span>
                      <button class="btn cta" onClick={() => runWithStatus(() => copyLink(shareLink()))}>
                        <Icon name="copy" />
                        {texts().copy}
                      </button>
                    </>
                  )}
                </Show>
              </li>
              <LinkSettings
                link={shareLink()}
                canUpload={props.isFolder && !findProject(props.project)?.in_place}
                onChange={runWithStatus}
              />
            </ul>
          )}
        </Show>
      </section>
    </Dialog>
  );
}
