// Names for the types of the API. `schema.d.ts` has them all; `npm run types` makes it from the server's own
// description.

import type { components } from "./schema";

export type Schemas = components["schemas"];

/** A file or a folder. */
export type Entry = Schemas["FileEntry"] & {
  /** The id of its project, in a list of several ones. */
  project?: string;
};
/** A present or earlier version of a file. */
export type Version = Schemas["FileVersion"] & { by?: { user: string | null; device: string | null } };
export type Me = Schemas["Me"];
/** What strangers may know about the server. */
export type Server = Schemas["ServerDescription"];
export type Project = Schemas["Project"];
/** A link with which people without an account open a file or a folder. */
export type Link = Schemas["Share"];
export type Member = Schemas["Member"];
export type Role = Member["role"];

/** A device, or an app password. */
export type Token = Schemas["TokenEntry"];
/** A computer with Larder, and what it reports. */
export type Device = Schemas["Device"];
/** What a device does with a folder. */
export type Placement = Schemas["FolderPlacement"];
export type Schedule = Schemas["ScheduleEntry"];
/** A user, as admins see them. */
export type User = Schemas["User"];

/** An entry in a list of several projects. */
export type PlacedEntry = Entry & { project: string };

/** A page of a list. */
export interface Page<Item> {
  items: Item[];
  next_cursor: string | null;
}

/** A page of a folder. */
export interface EntryPage extends Page<Entry> {
  /** The number of entries in the folder. */
  total: number;
  /** The place of the first item in it. */
  offset: number;
}

/** When something changed below a folder. */
export type FolderMoments = Schemas["FolderMoments"];
export type Moment = Schemas["FolderMoment"];
export type DeletedFile = Schemas["DeletedFile"];
