// The uploads of this tab. New files start at once, equal ones are skipped, and one question is asked about
// all others that exist already. The panel shows what `progress` returns.

import { createSignal } from "solid-js";
import { Problem } from "../api/call";
import { refresh as refreshPages } from "../api/events";
import type { Entry } from "../api/types";
import { change, type Target } from "../files/changes";
import { inFolder } from "../files/paths";
import { reportProblem } from "../parts/messages";
import type { Source } from "./add";
import { entriesAt, isSame, pathBeside } from "./compare";
import { filesIn, type FoundFile } from "./found";
import { forget, leftFiles, remember, type LeftFiles } from "./left";
import { patiently } from "./patience";
import { connectionsFor, send, type SentFile } from "./send";
import { speedOf } from "./speed";
import { goTogether, sendTogether, togetherMax } from "./together";

/** A browser opens 6 connections to a server. One is for what the page shows meanwhile. */
const connectionsMax = 5;
/** The most paths in a question to the server. */
const lookupMax = 1000;
/** How often the panel changes, in milliseconds. */
const refreshInterval = 200;
/** How long the panel stays at the end, in milliseconds. */
const shownFor = 2000;
/** The most names that are remembered. */
const namesMax = 100;

/** Files that were added together. */
interface Batch {
  id: string;
  target: Target;
  /** What was added: the names of files and folders. */
  names: string[];
  handles: FileSystemHandle[];
  /** How many of its files are not here yet. */
  left: number;
  /** How many of them were here already. */
  same: number;
  isWalked: boolean;
}

interface QueuedFile extends SentFile {
  batch: Batch;
  bytes: number;
  /** True after it has failed together with others. The answer to a request of its own has the reason. */
  isAlone?: boolean;
}

/** A file whose name is taken by another one. */
export interface Conflict {
  path: string;
  file: File;
  entry: Entry;
}

export type Answer = "replace" | "keep_both" | "skip";

/** The question about the conflicts of a batch. */
export interface Question {
  target: Target;
  conflicts: Conflict[];
  /** How many files need not be sent. */
  same: number;
  /** Gets the answer for each of them. */
  answer: (choice: (conflict: Conflict) => Answer) => void;
}

/** A file that was not sent. */
export interface RefusedFile {
  path: string;
  file: File;
  /** A `Problem` if the server has refused it. Otherwise, it cannot be read. */
  problem: Error;
  batch: Batch;
}

const small: QueuedFile[] = [];
const large: QueuedFile[] = [];
/** The files on their way. Those of one request share a controller. */
const sending = new Map<QueuedFile, AbortController>();
const batches = new Set<Batch>();
const speed = speedOf();
const none = { files: 0, done: 0, added: 0, same: 0, bytes: 0, doneBytes: 0 };
const totals = { ...none };

const [questions, setQuestions] = createSignal<Question[]>([]);
const [refused, setRefused] = createSignal<RefusedFile[]>([]);
const [interrupted, setInterrupted] = createSignal<LeftFiles[]>([]);
const [isPaused, setPaused] = createSignal(false);
const [progress, setProgress] = createSignal(summary());
export { interrupted, isPaused, progress, questions, refused };

void leftFiles().then(setInterrupted);
addEventListener("beforeunload", (event) => sending.size > 0 && event.preventDefault());

/** Adds files to a folder, and returns when all are known. */
export async function add(source: Source, target: Target) {
  const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
  const names = namesOf(source);
  const batch: Batch = { id, target, names, handles: source.handles, left: 0, same: 0, isWalked: false };
  if (batches.size === 0) clear();
  batches.add(batch);
  // Adding the same folder again is a way to go on.
  interrupted()
    .filter((left) => left.target.project === target.project && left.target.path === target.path)
    .filter((left) => left.names.every((name) => names.includes(name)))
    .forEach(dismiss);
  try {
    await walk(batch, source);
  } catch (error) {
    // Perhaps the browser may not read a folder. What was found before is sent.
    const queued = [...small, ...large, ...sending.keys()].filter((file) => file.batch === batch).length;
    totals.files -= batch.left - queued;
    batch.left = queued;
    throw error;
  } finally {
    batch.isWalked = true;
    endIfDone(batch);
  }
}

async function walk(batch: Batch, source: Source) {
  const taken: Conflict[] = [];
  const found: FoundFile[] = [];
  // While the server answers, the walk goes on. What it finds meanwhile is in the next question.
  let sorted: Promise<void> | undefined;
  const sortNext = () => {
    sorted = sort(batch, found.splice(0, lookupMax)).then((more) => {
      taken.push(...more);
      sorted = undefined;
    });
    // The loop below throws it.
    sorted.catch(() => {});
  };
  for await (const { path, file } of filesIn(source)) {
    found.push({ path: inFolder(batch.target.path, path), file });
    count(batch, 1);
    if (!sorted) sortNext();
  }
  while (sorted || found.length > 0) {
    if (!sorted) sortNext();
    await sorted;
  }
  await settleEqual(batch, taken);
}

/** Leaves out the files that are here already, and asks about the others. */
async function settleEqual(batch: Batch, taken: Conflict[]) {
  const conflicts: Conflict[] = [];
  for (const conflict of taken) {
    if (await isSame(conflict.file, conflict.entry).catch(() => false)) {
      leaveOut(batch);
    } else {
      conflicts.push(conflict);
    }
  }
  if (conflicts.length > 0) ask(batch, conflicts);
}

/** Goes on with interrupted files. Returns false if the user has to add them again. */
export async function resume(left: LeftFiles): Promise<boolean> {
  const asked = left.handles.map((handle) => (handle as Askable).requestPermission?.({ mode: "read" }));
  const isAllowed = (await Promise.all(asked)).every((answer) => answer === "granted");
  if (left.handles.length === 0 || !isAllowed) return false;
  await add({ files: [], entries: [], handles: left.handles }, left.target);
  return true;
}

interface Askable {
  requestPermission?: (mode: { mode: "read" }) => Promise<PermissionState>;
}

/** Forgets interrupted files. What has arrived of them stays. */
export function dismiss(left: LeftFiles) {
  setInterrupted((all) => all.filter((other) => other !== left));
  void forget(left.id);
}

export function pause() {
  setPaused(true);
  sending.forEach((stop) => stop.abort());
}

export function goOn() {
  setPaused(false);
  next();
}

/** Sends the refused files again, or leaves them out. */
export async function settleRefused(isSentAgain: boolean) {
  const files = refused();
  setRefused([]);
  for (const batch of new Set(files.map((file) => file.batch))) {
    const own = files.filter((file) => file.batch === batch);
    if (isSentAgain) await compare(batch, own);
    else own.forEach(() => end(batch));
  }
}

/** Sends files, unless they are here already. */
async function compare(batch: Batch, files: FoundFile[]) {
  await settleEqual(batch, await sort(batch, files));
}

/** Starts files that are new, and returns those whose names are taken. */
async function sort(batch: Batch, found: FoundFile[]): Promise<Conflict[]> {
  const paths = found.map((file) => file.path);
  const entries = await entriesAt(batch.target.project, paths);
  const taken: Conflict[] = [];
  const emptyFolders: string[] = [];
  for (const [at, { path, file }] of found.entries()) {
    const entry = entries[at];
    if (!file && entry) leaveOut(batch);
    else if (!file) emptyFolders.push(path);
    else if (entry) taken.push({ path, file, entry });
    else queue(batch, path, file, 0);
  }
  if (emptyFolders.length > 0) await makeFolders(batch, emptyFolders);
  return taken;
}

async function makeFolders(batch: Batch, paths: string[]) {
  const folders = paths.map((path) => ({
    op: "mkdir" as const,
    path,
    parents: true,
    on_conflict: "replace" as const,
  }));
  await patiently(() => change(batch.target.project, folders)).catch(reportProblem);
  totals.added += paths.length;
  paths.forEach(() => end(batch));
}

function ask(batch: Batch, conflicts: Conflict[]) {
  const question: Question = {
    target: batch.target,
    conflicts,
    same: batch.same,
    answer(choice) {
      setQuestions((all) => all.filter((other) => other !== question));
      void settle(batch, conflicts, choice);
    },
  };
  setQuestions((all) => [...all, question]);
}

async function settle(batch: Batch, conflicts: Conflict[], choice: (conflict: Conflict) => Answer) {
  for (const conflict of conflicts) {
    const { path, file, entry } = conflict;
    const answer = choice(conflict);
    try {
      // A file never takes the place of a folder.
      const isReplaced = answer === "replace" && entry.type !== "folder";
      const place = isReplaced ? path : answer !== "skip" && (await pathBeside(batch.target, path, file));
      if (place) queue(batch, place, file, isReplaced ? entry.version : 0);
      else end(batch);
    } catch (error) {
      refuse({ batch, path, file, problem: error as Error });
    }
  }
}

function refuse(file: RefusedFile) {
  setRefused((all) => [...all, file]);
}

function queue(batch: Batch, path: string, file: File, replaces: number) {
  totals.bytes += file.size;
  const queued = { batch, project: batch.target.project, path, file, replaces, bytes: 0 };
  (connectionsFor(file) > 1 ? large : small).push(queued);
  // Later, so that files that are found together can go together.
  queueMicrotask(next);
}

/** Starts as many files as there are connections: one large one, and small ones beside it. */
function next() {
  for (;;) {
    const all = [...new Map([...sending].map(([{ file }, stop]) => [stop, connectionsFor(file)])).values()];
    const free = connectionsMax - all.reduce((sum, used) => sum + used, 0);
    const from = large.length > 0 && !all.some((used) => used > 1) ? large : small;
    const file = from[0];
    if (!file || isPaused() || free < connectionsFor(file.file)) return refresh();
    const apart = from.findIndex(
      (other, at) => at === togetherMax || other.isAlone || !goTogether(file, other),
    );
    const count = apart < 0 ? from.length : apart;
    void (count > 1 ? startTogether(from.splice(0, count)) : start(from.shift()!));
  }
}

async function startTogether(files: QueuedFile[]) {
  const stop = new AbortController();
  files.forEach((file) => sending.set(file, stop));
  const added = await sendTogether(files, stop.signal).catch((): boolean[] => []);
  for (const [at, file] of files.entries()) {
    sending.delete(file);
    if (added[at]) arrived(file);
    else small.unshift({ ...file, isAlone: !stop.signal.aborted });
  }
  next();
}

function arrived(file: QueuedFile) {
  totals.doneBytes += file.file.size;
  totals.added += 1;
  end(file.batch);
  refreshPages();
}

async function start(file: QueuedFile) {
  const stop = new AbortController();
  sending.set(file, stop);
  try {
    await send(file, stop.signal, (bytes) => {
      file.bytes = bytes;
      refresh();
    });
    arrived(file);
  } catch (error) {
    totals.bytes -= file.file.size;
    const isTaken = error instanceof Problem && error.kind === "conflict";
    if (stop.signal.aborted) queue(file.batch, file.path, file.file, file.replaces);
    // Another client was faster, or the answer to the first attempt was lost.
    else if (isTaken) compare(file.batch, [file]).catch((problem) => refuse({ ...file, problem }));
    else refuse({ ...file, problem: error as Error });
  }
  sending.delete(file);
  next();
}

/** Notes that a file was here before. */
function leaveOut(batch: Batch) {
  totals.same += 1;
  batch.same += 1;
  end(batch);
}

/** Notes that a file of a batch is here. */
function end(batch: Batch) {
  totals.done += 1;
  count(batch, -1);
  endIfDone(batch);
}

function count(batch: Batch, change: number) {
  if (change > 0) totals.files += change;
  batch.left += change;
  refresh();
}

function endIfDone(batch: Batch) {
  if (!batch.isWalked || batch.left > 0) return;
  batches.delete(batch);
  void forget(batch.id);
}

let timer: number | undefined;
let endTimer: number | undefined;

/** Shows and remembers what has changed, a little later. */
function refresh() {
  timer ??= window.setTimeout(() => {
    timer = undefined;
    setProgress(summary());
    for (const { left, isWalked: _, ...batch } of batches) void remember({ ...batch, count: left });
    clearTimeout(endTimer);
    if (batches.size === 0) endTimer = window.setTimeout(clear, shownFor);
  }, refreshInterval);
}

function clear() {
  clearTimeout(endTimer);
  Object.assign(totals, none);
  setProgress(summary());
}

/** Returns what the panel shows. */
function summary() {
  const active = [...sending.keys()];
  const sentBytes = totals.doneBytes + active.reduce((sum, { bytes }) => sum + bytes, 0);
  const folders = new Set([...batches].map(({ target }) => target.name));
  return {
    ...totals,
    /** The folder that gets the files, if it is one. */
    folder: folders.size === 1 ? [...folders][0] : undefined,
    isDone: batches.size === 0,
    active: active.map(({ path, file, bytes }) => ({ path, size: file.size, type: file.type, bytes })),
    ...speed.after(sentBytes, totals),
  };
}

function namesOf({ files, entries, handles }: Source): string[] {
  const tops = files.map((file) => file.webkitRelativePath.split("/")[0] || file.name);
  return [...new Set([...tops, ...[...entries, ...handles].map((item) => item.name)])].slice(0, namesMax);
}
