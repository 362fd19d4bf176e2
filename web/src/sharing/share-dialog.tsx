// Shares a file or a folder: with the members of its project, and with anyone by a link.

import { Show, createSignal, onMount } from "solid-js";
import type { Link, Project } from "../api/types";
import { projectCalled } from "../frame/projects";
import { InviteDialog } from "../people/invite-dialog";
import { Members } from "../people/members";
import { copy } from "../parts/copy";
import { Dialog, openDialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { date } from "../format";
import { words } from "../words";
import { LinkSettings } from "./link-settings";
import { addressOf, linksTo, loadLinks, makeLink, removeLink } from "./links";

const texts = words({
  en: {
    title: (name: string) => `Share “${name}”`,
    anyone: "Anyone with the link",
    off: "Only members of the project can open this.",
    limited: "Off, but a link with a download limit still works. See “Links I shared”.",
    never: "No account needed. Not opened yet.",
    opened: (n: number) => `No account needed. Opened ${n === 1 ? "once" : `${n} times`}.`,
    copy: "Copy link",
    copied: (end: string | null) => (end ? `Link copied. It ends on ${date(end)}.` : "Link copied."),
    made: "The link is ready.",
    stopped: "The link no longer works.",
    old: "This link can no longer be copied. Switch it off and on for a new one.",
  },
  de: {
    title: (name) => `„${name}“ teilen`,
    anyone: "Alle mit dem Link",
    off: "Nur Mitglieder des Projekts können das öffnen.",
    limited: "Aus, aber ein Link mit begrenzten Downloads gilt noch. Siehe „Meine Links“.",
    never: "Ohne Konto. Noch hat ihn niemand geöffnet.",
    opened: (n) => `Ohne Konto. ${n === 1 ? "Einmal" : `${n}-mal`} geöffnet.`,
    copy: "Link kopieren",
    copied: (end) => (end ? `Link kopiert. Er gilt bis ${date(end)}.` : "Link kopiert."),
    made: "Der Link ist fertig.",
    stopped: "Der Link gilt nicht mehr.",
    old: "Dieser Link lässt sich nicht mehr kopieren. Aus- und einschalten macht einen neuen.",
  },
});

/** What is shared. The path of a whole project is empty. */
export interface Shared {
  project: string;
  path: string;
  name: string;
  isFolder: boolean;
  /** The link to show. The default is the first one without a download limit. */
  linkId?: string;
}

export function openShareDialog(shared: Shared) {
  const project = projectCalled(shared.project);
  if (project) openDialog((close) => <ShareDialog {...shared} of={project} onClose={close} />);
}

function ShareDialog(props: Shared & { of: Project; onClose: () => void }) {
  const [said, setSaid] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);
  const [linkId, setLinkId] = createSignal(props.linkId);
  const all = () => linksTo(props.of.id, props.path);
  const link = () => all().find((one) => (linkId() ? one.id === linkId() : one.downloads == null));
  onMount(() => attempt(loadLinks));

  /** Runs a change, and says what happened in the dialog, which covers the messages of the page. */
  async function attempt(change: () => Promise<string | void>) {
    setBusy(true);
    try {
      setSaid((await change()) ?? undefined);
    } catch (error) {
      setSaid((error as Error).message);
    }
    setBusy(false);
  }

  async function copyLink(shared: Link): Promise<string> {
    const isCopied = await copy(addressOf(shared)!);
    return isCopied ? texts().copied(shared.expires ?? null) : texts().made;
  }

  async function toggle(): Promise<string> {
    const present = link();
    if (!present) {
      const made = await makeLink(props.of.id, props.path);
      setLinkId(made.id);
      return copyLink(made);
    }
    await removeLink(present);
    return texts().stopped;
  }

  function state(shared: Link | undefined): string {
    if (!shared) return all().some((one) => one.downloads) ? texts().limited : texts().off;
    return shared.opened > 0 ? texts().opened(shared.opened) : texts().never;
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <Members
        project={props.of}
        onInvite={() => openDialog((close) => <InviteDialog project={props.of} onClose={close} />)}
      />
      <section class="card" aria-label={texts().anyone}>
        <header>
          <Icon name="link" class="ok" />
          <span class="grow">
            <span class="strong">{texts().anyone}</span>
            <br />
            <small class="dim" role="status">
              {said() ?? state(link())}
            </small>
          </span>
          <button
            class="switch"
            role="switch"
            aria-checked={link() !== undefined}
            aria-label={texts().anyone}
            disabled={isBusy()}
            onClick={() => attempt(toggle)}
          />
        </header>
        <Show when={link()}>
          {(shared) => (
            <ul>
              <li>
                <Show when={addressOf(shared())} fallback={<span class="small dim">{texts().old}</span>}>
                  {(address) => (
                    <>
                      <span class="grow clip">{address().replace(/^https?:\/\//, "")}</span>
                      <button class="btn cta" onClick={() => attempt(() => copyLink(shared()))}>
                        <Icon name="copy" />
                        {texts().copy}
                      </button>
                    </>
                  )}
                </Show>
              </li>
              <LinkSettings link={shared()} isFolder={props.isFolder} onChange={attempt} />
            </ul>
          )}
        </Show>
      </section>
    </Dialog>
  );
}
