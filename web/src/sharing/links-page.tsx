// The user's share links in all projects: what they point to, how often they were opened, and when they
// expire.

import { For, Show, createEffect, on } from "solid-js";
import type { Link } from "../api/types";
import { nameOf, parentOf, displayName } from "../files/paths";
import { formatFutureDate, formatRelativeTime } from "../format";
import { findProject } from "../layout/projects";
import { copyToClipboard } from "../components/clipboard";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { EmptyState } from "../components/states";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "./address-warning";
import { describeInactive } from "./link-state";
import { linkUrl, links, loadLinks, removeLink } from "./links";
import { readersVersion } from "./readers";
import { openShareDialog } from "./share-dialog";
import "./links.css";

const texts = () => featureTexts().sharing.linksPage;

export default function LinksPage() {
  createEffect(on(readersVersion, () => attempt(loadLinks)));
  return (
    <>
      <header class="page-header">
        <h1>{texts().title}</h1>
      </header>
      <Show
        when={links()?.length}
        fallback={links() && <EmptyState title={texts().empty} text={texts().emptyHint} />}
      >
        <div class="links">
          <AddressWarning />
          <ul>
            <For each={links()}>{(link) => <LinkRow link={link} />}</For>
          </ul>
        </div>
      </Show>
    </>
  );
}

function LinkRow(props: { link: Link }) {
  const project = () => findProject(props.link.project)?.name ?? "";
  const path = () => props.link.path;
  const isDeleted = () => typeof path() !== "string";
  const name = () =>
    isDeleted() ? nameOf(props.link.former_path ?? "") || texts().gone : nameOf(path()!) || project();
  const locationText = () =>
    [
      project(),
      ...parentOf(path() ?? "")
        .split("/")
        .filter(Boolean),
    ].join(" › ");
  const visits = () => {
    const { opened, last_opened_at } = props.link;
    return last_opened_at ? texts().opened(opened, formatRelativeTime(last_opened_at)) : texts().never;
  };

  const expiry = () =>
    props.link.expires ? texts().expires(formatFutureDate(props.link.expires)) : texts().noExpiry;

  async function revoke() {
    await removeLink(props.link);
    showToast(texts().revoked);
  }

  function change() {
    const { id, project, is_folder } = props.link;
    openShareDialog({ project, path: path()!, name: name(), isFolder: is_folder, linkId: id });
  }

  return (
    <li>
      <Icon
        name={props.link.is_folder ? "folder" : "file"}
        class={props.link.is_folder ? "kind-folder" : "kind-other"}
      />
      <span class="grow">
        <span class="strong truncate">{displayName(name())}</span>{" "}
        <small class="muted">
          {isDeleted() ? texts().from(displayName(project())) : displayName(locationText())}
        </small>
        <br />
        <small class="muted">
          {visits()}
          {!props.link.inactive && ` · ${expiry()}`}
          {props.link.downloads != null && ` · ${texts().downloadsLeft(props.link.downloads)}`}
        </small>
        <Show when={props.link.inactive}>
          <br />
          <small class="warn">{describeInactive(props.link)}</small>
        </Show>
        <Show when={!props.link.inactive && props.link.withdrawn}>
          {(count) => (
            <>
              <br />
              <small class="muted">{featureTexts().sharing.linkState.withdrawn(count())}</small>
            </>
          )}
        </Show>
      </span>
      <Show when={props.link.password}>
        <Icon name="lock" small class="muted" label={texts().password} />
      </Show>
      <Show when={!props.link.inactive && linkUrl(props.link)}>
        {(url) => (
          <button
            class="btn icon"
            aria-label={`${texts().copy}: ${name()}`}
            onClick={() =>
              attempt(async () => {
                if (await copyToClipboard(url())) showToast(texts().copied(name(), props.link.expires));
              })
            }
          >
            <Icon name="copy" />
          </button>
        )}
      </Show>
      <Show when={props.link.inactive}>
        <button class="btn" onClick={() => attempt(revoke)}>
          {texts().revoke}
        </button>
      </Show>
      <Show when={!isDeleted()}>
        <button class="btn icon" aria-label={`${texts().change}: ${name()}`} onClick={change}>
          <Icon name="settings" />
        </button>
      </Show>
    </li>
  );
}
