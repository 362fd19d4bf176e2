// Shares a file or folder with the project's members, or with anyone through a link.

import { Show, createMemo, createResource, createSignal, onMount, untrack } from "solid-js";
import type { Link, Project } from "../api/types";
import { findProject } from "../layout/projects";
import { Members } from "../people/members";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "./address-warning";
import { LinkSettings } from "./link-settings";
import { linkUrl, linksTo, loadLinks, createLink, removeLink } from "./links";
import { LinksCard } from "./links-card";
import { fetchLinks, isBelow, linksVersion } from "./project-links";

const texts = () => featureTexts().sharing.shareDialog;

/** The file or folder to share. The path is empty for a whole project. */
export interface ShareTarget {
  project: string;
  path: string;
  name: string;
  isFolder: boolean;
  /** The link to show. The default is the first one without a download limit. */
  linkId?: string;
  /** Shown below the title. */
  note?: string;
}

export function openShareDialog(target: ShareTarget) {
  const project = findProject(target.project);
  if (project) openDialog((close) => <ShareDialog {...target} projectInfo={project} onClose={close} />);
}

/** Loads the working links that expose the target, or anything inside it. */
async function fetchExposingLinks({ project, path, isFolder }: ShareTarget): Promise<Link[]> {
  const [reaching, all] = await Promise.all([fetchLinks(project, path), isFolder ? fetchLinks(project) : []]);
  return [...reaching, ...all.filter((link) => !link.inactive && isBelow(link.path!, path))];
}

function ShareDialog(props: ShareTarget & { projectInfo: Project; onClose: () => void }) {
  let linkSwitch!: HTMLButtonElement;
  const [status, setStatus] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);
  const [isConfirming, setConfirming] = createSignal(false);
  const [linkId, setLinkId] = createSignal(untrack(() => props.linkId));
  const entryLinks = () => linksTo(props.projectInfo.id, props.path);
  const link = () => entryLinks().find((item) => (linkId() ? item.id === linkId() : item.downloads == null));
  const [areOwnLinksLoaded, setOwnLinksLoaded] = createSignal(false);
  onMount(() => runWithStatus(() => loadLinks().then(() => void setOwnLinksLoaded(true))));

  const [exposing] = createResource(() => ({ ...props, version: linksVersion() }), fetchExposingLinks);
  /** The links that the switch does not control; `undefined` while they are unknown. */
  const otherLinks = () =>
    areOwnLinksLoaded()
      ? latestValue(exposing)?.filter(({ id }) => id !== (link()?.id ?? linkId()))
      : undefined;
  // The card stays after its last link was revoked, because it has the focus.
  const showsOtherLinks = createMemo((wasShown) => wasShown || Boolean(otherLinks()?.length));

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
    // Keep the switch from moving on to the user's next link.
    setLinkId(existing.id);
    await removeLink(existing);
    return texts().stopped;
  }

  function onSwitch() {
    const sharesWholeProject = props.path === "" && !link();
    if (sharesWholeProject) setConfirming(!isConfirming());
    else void runWithStatus(toggle);
  }

  async function confirm() {
    setConfirming(false);
    await runWithStatus(toggle);
    linkSwitch.focus();
  }

  function describeLink(shareLink: Link | undefined): string {
    if (shareLink) return shareLink.opened > 0 ? texts().opened(shareLink.opened) : texts().never;
    const others = otherLinks();
    if (!others) return "";
    return others.length > 0 ? texts().offButOthers : texts().off;
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <Show when={props.note}>
        <p class="muted">{props.note}</p>
      </Show>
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
            ref={linkSwitch}
            class="switch"
            role="switch"
            aria-checked={link() !== undefined}
            aria-label={texts().anyone}
            disabled={isBusy()}
            onClick={onSwitch}
          />
        </header>
        <Show when={isConfirming() && !link()}>
          <ul>
            <li>
              <span class="grow small warn" role="alert">
                {texts().wholeProject(props.name)}
              </span>
              <button class="btn danger" onClick={confirm}>
                {texts().shareEverything}
              </button>
            </li>
          </ul>
        </Show>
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
      <Show when={exposing.error}>
        <p class="small danger" role="alert">
          {texts().othersUnknown} {(exposing.error as Error).message}
        </p>
      </Show>
      <Show when={showsOtherLinks() && otherLinks()}>
        {(others) => (
          <LinksCard
            title={texts().others}
            note={texts().othersNote(others().length)}
            project={props.projectInfo}
            links={others()}
          />
        )}
      </Show>
    </Dialog>
  );
}
