// Confirms moves that change who has access to the files, and undoes moves between projects.

import { For } from "solid-js";
import { api, type Problem } from "../api/client";
import type { Entry, MoveEffects } from "../api/types";
import { confirm } from "../components/confirm";
import { Icon } from "../components/icon";
import { applyChanges, type Result, type Target } from "../files/apply-changes";
import { displayName, projectOf } from "../files/paths";
import { coreTexts, language } from "../i18n";
import { featureTexts } from "../i18n/features";
import { findProject } from "../layout/projects";
import { personName } from "../people/names";
import "../components/card.css";

const texts = () => featureTexts().sharing.moves;

/** The maximum number of paths per preview. */
const MAX_PATHS = 1000;

const formatList = (names: string[]) => new Intl.ListFormat(language()).format(new Set(names));
const projectName = (id: string) => findProject(id)?.name ?? id;

type Effects = Omit<MoveEffects, "history">;
type Preview = MoveEffects & { project: string };

/** Returns a notice about what stays behind, given the results of a move by source project. */
type DescribeMove = (results: Map<string, Result[]>) => string;

/** Asks for confirmation if a move changes who can read the entries. Returns `undefined` if the user cancels. */
export async function confirmMove(
  currentProject: string,
  entries: Entry[],
  target: Target,
): Promise<DescribeMove | undefined> {
  const previews = await loadPreviews(currentProject, entries, target);
  const effects: Effects = {
    new_readers: previews.flatMap((preview) => preview.new_readers),
    former_readers: previews.flatMap((preview) => preview.former_readers),
    ended_links: previews.reduce((sum, preview) => sum + preview.ended_links, 0),
    // These belong to the destination, which all previews share.
    exposing_links: Math.max(...previews.map((preview) => preview.exposing_links)),
    invites: Math.max(...previews.map((preview) => preview.invites)),
  };
  if (describeEffects(effects).length === 0) return () => "";

  const losing = previews.filter((preview) => preview.former_readers.length > 0);
  const what = coreTexts().files.commands.what(entries.length, entries[0]!.name);
  const staysInProject = previews.every((preview) => preview.project === target.project);
  const intro = staysInProject
    ? texts().folderIntro(what, target.name)
    : texts().intro(what, projectName(target.project));

  // The results count, because someone may have changed a file since the preview.
  const describeMove: DescribeMove = (results) => {
    const isKept = ({ project }: Preview) => results.get(project)?.some(({ history }) => history !== "moved");
    const sources = losing.filter(isKept);
    return sources.length > 0 ? texts().staysRestorable(formatProjects(sources)) : "";
  };
  return new Promise((resolve) =>
    confirm({
      title: staysInProject ? texts().folderTitle : texts().title,
      text: displayName(intro),
      details: () => <EffectList effects={effects} lossNote={describeHistory(losing)} />,
      confirmLabel: texts().move,
      run: async () => resolve(describeMove),
      onCancel: () => resolve(undefined),
    }),
  );
}

/** Says whether the people who lose access will still be able to restore the files. */
function describeHistory(previews: Preview[]): string {
  const restorable = previews.filter(({ history }) => history !== "moved");
  if (restorable.length === 0) return texts().cannotRestore;
  const isAllKept = previews.every(({ history }) => history === "kept");
  return (isAllKept ? texts().canRestore : texts().canRestoreSome)(formatProjects(restorable));
}

function formatProjects(previews: Preview[]): string {
  return formatList(previews.map(({ project }) => texts().quoted(projectName(project))));
}

async function loadPreviews(currentProject: string, entries: Entry[], target: Target) {
  const previews: Preview[] = [];
  const sources = new Set(entries.map((entry) => projectOf(entry, currentProject)));
  for (const project of sources) {
    const group = entries.filter((entry) => projectOf(entry, currentProject) === project);
    for (let index = 0; index < group.length; index += MAX_PATHS) {
      const paths = group.slice(index, index + MAX_PATHS).map((entry) => entry.path);
      const effects = await api.post("/api/projects/{project}/move-preview", {
        params: { project },
        body: { paths, to_project: target.project, to_folder: target.path },
      });
      previews.push({ ...effects, project });
    }
  }
  return previews;
}

/** Takes back the moves that brought `paths` into a project. Returns a notice if changes stay behind. */
export async function undoMoves(project: string, paths: string[]): Promise<string | undefined> {
  const changes = paths.map((path) => ({ op: "undo_move" as const, path }));
  const results = await applyChanges(project, changes).catch((problem: Problem) => {
    if (problem.code === "exists") throw new Error(texts().nameTaken);
    throw problem.code === "invalid" ? new Error(texts().cannotUndo) : problem;
  });
  const hasLeftChanges = results.some((result) => result.has_left_changes);
  return hasLeftChanges ? texts().leftChanges(projectName(project)) : undefined;
}

/** Lists what a move changes. `lossNote` follows the names of the people who lose access. */
export function EffectList(props: { effects: Effects; lossNote?: string }) {
  return (
    <ul class="detail-list">
      <For each={describeEffects(props.effects, props.lossNote)}>
        {([icon, text]) => (
          <li>
            <Icon name={icon} small />
            <span class="grow">{displayName(text)}</span>
          </li>
        )}
      </For>
    </ul>
  );
}

function describeEffects(effects: Effects, lossNote = "") {
  const {
    new_readers: gaining,
    former_readers: losing,
    exposing_links: exposing,
    ended_links: ended,
    invites,
  } = effects;
  const names = (users: string[]) => formatList(users.map(personName));
  const lines: [icon: "people" | "lock" | "eye" | "link", text: string][] = [];
  if (gaining.length > 0) lines.push(["people", texts().gain(names(gaining))]);
  if (invites > 0) lines.push(["people", texts().invites(invites)]);
  if (exposing > 0) lines.push(["eye", texts().exposingLinks(exposing)]);
  if (losing.length > 0) lines.push(["lock", `${texts().lose(names(losing))} ${lossNote}`]);
  if (ended > 0) lines.push(["link", texts().endedLinks(ended)]);
  return lines;
}
