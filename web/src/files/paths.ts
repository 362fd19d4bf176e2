// Paths in a project, such as `Photos/beach.jpg`. That of the project itself is empty.

/** Returns the folder that contains a path. */
export function parentOf(path: string): string {
  return path.slice(0, Math.max(0, path.lastIndexOf("/")));
}

export function nameOf(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}

/** Returns the path of a name in a folder. */
export function inFolder(folder: string, name: string): string {
  return folder ? `${folder}/${name}` : name;
}

/** Returns the length of a name without its extension, for a field in which only that is selected. */
export function stemLength(name: string): number {
  const dot = name.lastIndexOf(".");
  return dot > 0 ? dot : name.length;
}

/** Returns the id of an entry in its project. Lists of several projects add the project to it. */
export function ownId(entry: { id: string }): string {
  return entry.id.slice(entry.id.indexOf(":") + 1);
}

/** Returns the project of an entry: its own, in a list of several projects, or that of the page. */
export function projectOf(entry: { project?: string }, shown: string): string {
  return entry.project ?? shown;
}

/**
 * Returns a name in which people see each character. Others would hide a part of it, or turn it around: `exe`
 * at its end could seem to be in its middle.
 */
export function visible(name: string): string {
  return pictured(name).replace(/[\u2028-\u202e\u2066-\u2069]/g, "\ufffd");
}

/** Returns a name with pictures in place of control characters, such as `␊` for a line feed. */
export function pictured(name: string): string {
  return name.replace(/[\0-\x1f]/g, (control) => String.fromCharCode(control.charCodeAt(0) + 0x2400));
}
