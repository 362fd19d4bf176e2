// Short names for the API types. `npm run types` generates `schema.d.ts` from the server's OpenAPI document.

import type { components } from "./schema";

export type Schemas = components["schemas"];

/** A file or a folder. */
export type Entry = Schemas["FileEntry"] & {
  /** The project ID. Set in lists that span several projects. */
  project?: string;
};
/** The current or an earlier version of a file. */
export type Version = Schemas["FileVersion"];
export type Me = Schemas["Me"];
/** Public information about the server. */
export type Server = Schemas["ServerDescription"];
export type Project = Schemas["Project"];
/** A share link, which opens a file or folder without an account. */
export type Link = Schemas["Share"];
export type Member = Schemas["Member"];
export type Role = Member["role"];
/** Who can read a file or folder: the members, open invitations and working links that reach it. */
export type Readers = Schemas["Readers"];
export type Invite = Schemas["Invite"];
/** How a move to another project changes who can read the files. */
export type MoveEffects = Schemas["MoveEffects"];

/** A device, or an app password. */
export type Token = Schemas["TokenEntry"];
/** A computer that runs Larder, with its last reported state. */
export type Device = Schemas["Device"];
export type DeviceFolder = Schemas["DeviceFolder"];
/** How a device stores a folder. */
export type Placement = Schemas["FolderPlacement"];
export type Schedule = Schemas["ScheduleEntry"];
/** A user, as admins see them. */
export type User = Schemas["User"];

/** An entry in a list that spans several projects. */
export type PlacedEntry = Entry & { project: string };

/** One page of a folder listing. */
export type EntryPage = Schemas["FolderPage"];
export type MonthCount = Schemas["MonthCount"];

/** The times at which something in a folder changed. */
export type FolderMoments = Schemas["FolderMoments"];
export type Moment = Schemas["FolderMoment"];
export type UndoResult = Schemas["UndoResult"];
export type DeletedFile = Schemas["DeletedFile"];

/** The values that the explanation of an error code can mention. */
export type ProblemParams = NonNullable<Schemas["Problem"]["params"]>;
