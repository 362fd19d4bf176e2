// Helpers for paths within a project, such as `Photos/beach.jpg`. The project root is the empty path.

/** Returns the folder that contains a path. */
export function parentOf(path: string): string {
  return path.slice(0, Math.max(0, path.lastIndexOf("/")));
}

export function nameOf(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}

/** Joins a folder path and a name. */
export function joinPath(folder: string, name: string): string {
  return folder ? `${folder}/${name}` : name;
}

/** Returns the length of a name without its extension, so that an input can select just that part. */
export function stemLength(name: string): number {
  const dot = name.lastIndexOf(".");
  return dot > 0 ? dot : name.length;
}

/** Returns an entry's ID within its project, without the prefix that multi-project lists add. */
export function localId(entry: { id: string }): string {
  return entry.id.slice(entry.id.indexOf(":") + 1);
}

/** Returns an entry's project. Only entries in multi-project lists carry their own. */
export function projectOf(entry: { project?: string }, currentProject: string): string {
  return entry.project ?? currentProject;
}

/**
 * Makes every character in a name visible. Control and bidi characters could otherwise hide or reverse part
 * of it, so that a trailing `exe` appears to be in the middle.
 */
export function displayName(name: string): string {
  return escapeControlChars(name).replace(/[\u2028-\u202e\u2066-\u2069]/g, "\ufffd");
}

/** Splits off the ending of a long name, which stays visible when the rest is truncated. */
export function splitEnding(name: string): [start: string, ending?: string] {
  // Split only before an ASCII character and outside right-to-left text, where no glyphs can be joined.
  const parts =
    name.length < 20 || /[\u0590-\u08ff]/.test(name) ? null : name.match(/^(.{12,}?)([ -~].{0,11})$/u);
  return parts ? [parts[1]!, parts[2]] : [name];
}

/** Replaces control characters with their symbols, such as `␊` for a line feed. */
export function escapeControlChars(name: string): string {
  // oxlint-disable-next-line no-control-regex -- control characters are what this replaces
  return name.replace(/[\0-\x1f]/g, (control) => String.fromCharCode(control.charCodeAt(0) + 0x2400));
}
